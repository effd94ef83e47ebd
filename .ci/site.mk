# The manual's site, which needs Node.js. Its pages are docs/, ARCHITECTURE.md and CHANGELOG.md, and
# its configuration is site/.

##@ Site

SITE := npm --prefix site --silent
SITE_TOOLS := site/node_modules/.package-lock.json
$(SITE_TOOLS): site/package-lock.json
	npm --prefix site ci --ignore-scripts --no-audit --no-fund

site: $(SITE_TOOLS) ## Build the manual as a site in bin/site, and check its links; needs Node.js (SITE_BASE=/muster)
	$(SITE) run build

site-preview: $(SITE_TOOLS) ## Serve the site on localhost, and reload each page that you edit
	$(SITE) start

site-test: site ## Test the site's search, diagrams and layout; needs Chromium
	$(SITE) test
