# Run `make help` for a list of targets. `make test` needs only Go, make, bash and git. It skips the
# tests whose other prerequisites are missing, and `make deps` installs those.
SHELL   := /bin/bash
GO      ?= go
BIN     := bin
PKGS    := ./...
TOOL    := $(GO) tool -modfile=.ci/tools.mod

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

# The programs that the tests run besides the binary. They are built first, so that nothing is compiled
# while a test measures time. Those of the last release need its commit.
RELEASE  := $(shell cut -c1-7 .ci/last-release)
PREVIOUS := $(BIN)/muster-$(RELEASE)
RELEASED := $(PREVIOUS) $(addprefix $(BIN)/released-,oldprogram publisher)
HELPERS   = $(BIN)/etcdctl $(BIN)/testclock/muster $(shell git cat-file -e $(RELEASE) 2>/dev/null && echo $(RELEASED))

TEST = GO='$(GO)' BIN='$(BIN)' .ci/test

test: test-$(if $(filter-out 0,$(ALL)),all,short) ## Run the short tests; ALL=1 runs all that this machine can (PKGS=./sdk, or ALL=1 STAGE=processes)

test-short:
	@$(TEST) short $(PKGS)

test-all: try-deps helpers
	@HELPERS='$(HELPERS)' $(TEST) $(or $(STAGE),all) $(PKGS)

test-compile: helpers
	@$(TEST) compile $(PKGS)

race: ## Run the tests of concurrent packages under the race detector
	@$(TEST) race $(PKGS)

race-compile raced-in-full:
	@$(TEST) $@ $(PKGS)

helpers: $(HELPERS)

$(PREVIOUS): $(BIN)/muster-%:
	GO=$(GO) .ci/build-version muster $* $@

$(BIN)/released-%: .ci/last-release .ci/build-version $(shell find internal/test/e2e/harness/testdata -name '*.go')
	GO=$(GO) .ci/build-version $* $(RELEASE) $@

$(BIN)/etcdctl: $(wildcard internal/test/e2e/etcdctl/*)
	$(GO) build -C $(<D) -buildvcs=false -o "$(abspath $@)" .

# The go command knows whether this file is stale, but touches it even if it is not, which would repeat
# the tests that use it.
.PHONY: $(BIN)/testclock/muster
$(BIN)/testclock/muster:
	$(GO) build -buildvcs=false -tags testclock -o $@.built ./cmd/muster
	@cmp -s $@.built $@ || { cp $@.built $@.$$$$ && mv $@.$$$$ $@; }

SOURCES = $$(git ls-files --cached --others --exclude-standard '*.go' ':!*.pb.go' | grep -vxFf <(git ls-files --deleted))
FORMAT_FAILED = echo 'run `make format`' >&2; exit 1

lint: lint-format lint-go ## Check the formatting and layout of Go files, and run their linters

lint-format:
	@files=$$($(TOOL) gofumpt -l $(SOURCES)) && [ -z "$$files" ] || { echo "$$files"; $(FORMAT_FAILED); }
	$(GO) run ./internal/testutil/layoutlint $(RELEASE)

lint-go: lint-golangci lint-fix vet-laptops

lint-golangci:
	GOGC=400 GOMEMLIMIT=4GiB $(TOOL) golangci-lint run $(PKGS)

lint-fix:
	@$(GO) fix -diff $(PKGS) || { $(FORMAT_FAILED); }

format: ## Apply go fix and gofumpt
	$(GO) fix $(PKGS)
	@$(TOOL) gofumpt -w $(SOURCES)

lint-scripts: ## Run ShellCheck on the scripts in .ci and the packages; needs make deps FOR=ecosystem
	shellcheck $$(git grep -lE '^#!.*sh$$|^# shellcheck shell' .ci deploy/dist/scripts)

# The packages that run on macOS and Windows: ctl, the SDK and a member for development.
PORTABLE = ./cmd/muster ./cmd/internal/cli/ctl ./sdk/... ./recipes/... ./discovery/...

# One run for macOS checks both sets, so that their dependencies are loaded once. It leaves scannererr,
# which objects to tests that read only until an expected line, to the run for Windows.
vet-laptops: ## Vet the portable packages for macOS and Windows, and the short tests for macOS
	$(GO) build -modfile=.ci/tools.mod -o $(BIN)/vet .ci/vet.go
	GOGC=300 GOOS=darwin $(BIN)/vet -scannererr=false $(PORTABLE) $$(GOOS=darwin $(TEST) list-short ./...)
	GOGC=300 GOOS=windows $(BIN)/vet $(PORTABLE)

check: lint test-all race mutants ## Run lint, all tests, race and mutants

deps: ## Install the tests' other programs, with sudo unless you are root (FOR=ecosystem)
	@GO=$(GO) .ci/install --sudo $(FOR)

try-deps:
	@GO=$(GO) .ci/install || echo "continuing without the tests that need these programs"

proto: ## Generate Go code from the .proto files
	GO=$(GO) .ci/proto $(BIN)

docs: ## Generate the references for commands, configuration, metrics and keys
	$(GO) test -vet=off ./cmd/internal/cli ./internal/keyspace -run Reference -update

clean: ## Remove bin/ and dist/
	rm -rf $(BIN) dist

include .ci/proofs.mk .ci/bench.mk .ci/site.mk .ci/console.mk .ci/release.mk

# Only the targets under $(BIN) and node_modules are files.
.PHONY: $(shell awk -F: '/^[a-z][a-z -]*:/ { print $$1 }' $(MAKEFILE_LIST))
