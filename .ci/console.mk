# The targets that need Node.js: the console, and the checks of the Python and Node clients.

##@ Console

CONSOLE := npm --prefix cmd/internal/console/ui --silent
CONSOLE_TOOLS := cmd/internal/console/ui/node_modules/.package-lock.json
$(CONSOLE_TOOLS): cmd/internal/console/ui/package-lock.json
	npm --prefix cmd/internal/console/ui ci --ignore-scripts --no-audit --no-fund

console-test: build $(CONSOLE_TOOLS) ## Test the console in a browser; needs Node.js and Chromium
	$(CONSOLE) test

CLIENT_APPS  = internal/test/e2e/clients/testdata/apps
PYTHON_FILES = sdk/python/muster.py examples/http-recipes/worker.py $(wildcard $(CLIENT_APPS)/*.py) \
               internal/test/compat/testdata/describe.py
NODE_FILES   = sdk/node/muster.mjs $(wildcard $(CLIENT_APPS)/*.mjs)
NODE_BIN     = cmd/internal/console/ui/node_modules/.bin
lint-clients: $(CONSOLE_TOOLS) ## Lint and type-check the Python and Node clients; needs make deps FOR=ecosystem
	flake8 --max-line-length 120 $(PYTHON_FILES) sdk/python/setup.py
	mypy --strict --python-version 3.10 --cache-dir $(BIN)/mypy $(PYTHON_FILES)
	shellcheck $(CLIENT_APPS)/app.sh examples/publish/publish.sh
	$(NODE_BIN)/tsc --project .ci/tsconfig.types.json
	@diff -u sdk/node/muster.d.mts $(BIN)/types/muster.d.mts || { echo "run 'make client-types'" >&2; exit 1; }
	$(NODE_BIN)/tsc --project .ci
	$(NODE_BIN)/oxlint --deny correctness --deny suspicious $(NODE_FILES)

lint-web: lint-format-web $(SITE_TOOLS) ## Lint and type-check the console and the site; needs Node.js
	$(CONSOLE) run check
	$(SITE) run check

lint-format-web: $(CONSOLE_TOOLS)
	$(NODE_BIN)/prettier --log-level warn --check cmd/internal/console/ui/{src,test} site/{.vitepress,src,test}
	$(NODE_BIN)/prettier --log-level warn --check --config cmd/internal/console/ui/package.json $(NODE_FILES)

client-types: $(CONSOLE_TOOLS) ## Generate the Node client's TypeScript declarations from its JSDoc
	$(NODE_BIN)/tsc --project .ci/tsconfig.types.json
	cp $(BIN)/types/muster.d.mts sdk/node

console-matrix: ## Run console-test in both languages and themes, with and without authentication
	CONSOLE_MATRIX=1 $(MAKE) console-test

console-pictures: build $(CONSOLE_TOOLS) ## Save a screenshot of each page in bin/console-pictures
	$(CONSOLE) run pictures

console-scale: build $(CONSOLE_TOOLS) ## Load each page with a million keys and 10,000 hosts; the goal is 200 ms
	$(CONSOLE) run scale
