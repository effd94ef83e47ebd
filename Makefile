# Run `make help` for a list of targets. `make test` needs only Go, make, bash and git. It skips the
# tests whose other prerequisites are missing, and `make deps` installs those.
SHELL   := /bin/bash
GO      ?= go
BIN     := bin
PKGS    := ./...
LINT    := GOGC=400 GOMEMLIMIT=4GiB $(GO) tool -modfile=.ci/tools.mod golangci-lint

# All targets use the release's build flags, so that they share compiled packages. Only the race
# detector needs cgo. Omitting debug information, which releases and tests do not link, saves a fifth
# of the time of compiling. GOFLAGS is split at spaces, so a path with one goes without .ci/tool.
TOOLEXEC := $(if $(word 2,$(CURDIR)),,-toolexec=$(CURDIR)/.ci/tool)
export CGO_ENABLED = 0
export GOFLAGS := $(sort $(shell $(GO) env GOFLAGS) -trimpath -gcflags=all=-dwarf=false $(TOOLEXEC))
# Debian keeps programs such as dnsmasq out of an ordinary user's PATH.
export PATH := $(PATH):/usr/sbin:/sbin

# No test may reach the servers or directories that the developer's variables name.
SETTINGS := $(filter MUSTER_% MUSTERCTL_% ETCD_% ETCDCTL_% CONSUL_% AWS_%,$(.VARIABLES))
unexport DOCKER_HOST $(filter-out MUSTER_E2E_% MUSTER_TEST_%,$(SETTINGS))

##@ Development

build: ## Build the static binary bin/muster
	$(GO) build -o $(BIN)/muster ./cmd/muster

help: ## List the targets; parentheses show example variables
	@.ci/help $(MAKEFILE_LIST)

demo: build ## Run a small cluster, break it, and watch the traffic move
	@$(BIN)/muster demo

cluster: build ## Run three local members until Ctrl-C
	@.ci/cluster $(BIN)/muster

TEST = GO='$(GO)' BIN='$(BIN)' .ci/test

test: test-$(if $(filter-out 0,$(ALL)),all,short) ## Run the short tests; ALL=1 runs all that this machine can (PKGS=./sdk)

test-short:
	@$(TEST) short $(PKGS)

test-all: try-deps build
	@$(TEST) all $(PKGS)

test-sim:
	@$(TEST) sim

race: build ## Run the tests of concurrent packages under the race detector (QUICK=1)
	@$(TEST) race $(PKGS)

race-compile raced-in-full:
	@$(TEST) $@ $(PKGS)

lint: vet-laptops ## Run gofmt, the layout check, golangci-lint and vet-laptops
	@! gofmt -l $$(git ls-files '*.go') | grep .
	$(GO) run ./internal/testutil/layoutlint $$(cat .ci/last-release)
	$(LINT) run $(PKGS)

lint-scripts: ## Run ShellCheck on the scripts in .ci and the packages; needs make deps FOR=ecosystem
	shellcheck $$(git grep -lE '^#!.*sh$$' .ci deploy/dist/scripts)

# The packages that run on macOS and Windows: ctl, the SDK and a member for development.
PORTABLE = ./cmd/muster ./cmd/internal/cli/ctl ./sdk/... ./recipes/... ./discovery/...

# One run for macOS checks both sets, so that their dependencies are loaded once. It leaves scannererr,
# which objects to tests that read only until an expected line, to the run for Windows.
vet-laptops: ## Vet the portable packages for macOS and Windows, and the short tests for macOS
	$(GO) build -modfile=.ci/tools.mod -o $(BIN)/vet .ci/vet.go
	GOGC=300 GOOS=darwin $(BIN)/vet -scannererr=false $(PORTABLE) $$(GOOS=darwin $(TEST) list-short ./...)
	GOGC=300 GOOS=windows $(BIN)/vet $(PORTABLE)

check: lint build test-all race mutants ## Run lint, all tests, race and mutants

# A cached result would still skip the tests that need these programs.
deps: ## Install the tests' other programs, with sudo unless you are root (FOR=ecosystem)
	@$(GO) clean -testcache
	@GO=$(GO) .ci/install --sudo $(FOR)

try-deps:
	@GO=$(GO) .ci/install || echo "continuing without the tests that need these programs"

proto: ## Generate Go code from the .proto files
	GO=$(GO) .ci/proto $(BIN)

docs: ## Generate the references for commands, configuration, metrics and keys
	$(GO) test -vet=off ./cmd/internal/cli ./internal/keyspace -run Reference -update

clean: ## Remove bin/ and dist/
	rm -rf $(BIN) dist

include .ci/proofs.mk .ci/bench.mk .ci/console.mk .ci/site.mk .ci/release.mk

# Only the targets under $(BIN) and node_modules are files.
.PHONY: $(shell awk -F: '/^[a-z][a-z -]*:/ { print $$1 }' $(MAKEFILE_LIST))
