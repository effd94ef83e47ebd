# Packages, their tests, and the steps of a release. See docs/design/testing.md.

##@ Release

ARCHES ?= amd64 arm64
NATIVE  = $(shell $(GO) env GOARCH)
LAPTOPS ?= darwin-amd64 darwin-arm64 windows-amd64 windows-arm64
DIST    = cd deploy/dist && $(GO)
dist: ## Build reproducible archives, packages, clients, an image and checksums in dist/
	$(GO) build -buildvcs=true -o $(BIN)/muster ./cmd/muster
	for a in $(ARCHES); do GOOS=linux GOARCH=$$a $(GO) build -buildvcs=true -ldflags='-s -w' -o $(BIN)/linux-$$a/muster ./cmd/muster || exit; done
	for p in $(LAPTOPS); do GOOS=$${p%-*} GOARCH=$${p#*-} $(GO) build -buildvcs=true -ldflags='-s -w' -o $(BIN)/$$p/muster ./cmd/muster || exit; done
	$(DIST) build -o "$(CURDIR)"/$(BIN)/muster-dist .
	cd deploy/dist && "$(CURDIR)"/$(BIN)/muster-dist -out "$(CURDIR)"/dist -tool "$(CURDIR)"/$(BIN)/muster $(ARCHES:%="$(CURDIR)"/$(BIN)/linux-%/muster) $(LAPTOPS:%="$(CURDIR)"/$(BIN)/%/muster)

dist-smoke: $(CONSOLE_TOOLS) ## Build dist for this machine and test it on an overlay of its root; needs root
	rm -rf $(BIN)/linux-*
	$(MAKE) dist ARCHES=$(NATIVE) LAPTOPS=
	$(DIST) test -count=1 .

# A minimal Debian root, fetched once. The tests write to an overlay.
CLEAN := $(BIN)/clean-root
# The tests expect only the files for Linux, and build their own desktop archives.
dist-test: LAPTOPS =
dist-test: is-root dist $(PREVIOUS) $(CONSOLE_TOOLS) ## Install, upgrade and remove the packages in a clean root; needs root and debootstrap
	test -e $(CLEAN)/etc/os-release || { rm -rf $(CLEAN); debootstrap --variant=minbase stable $(CLEAN) $$(apt-get indextargets --format '$$(REPO_URI)' | head -1); }
	$(DIST) test -count=1 -v . -args -older="$(CURDIR)"/$(PREVIOUS) -root="$(CURDIR)"/$(CLEAN)

host-test: is-root $(PREVIOUS) ## Follow the guides on booted Debian hosts, with reboots and kills; needs root (ONLY=regexp)
	.ci/install hosts
	$(MAKE) dist ARCHES=$(NATIVE) LAPTOPS=
	PATH=$$PATH:/usr/sbin MUSTER_E2E_BINARY="$(CURDIR)"/$(BIN)/muster $(GO) test ./internal/test/hosts -run '$(ONLY)' -v -count=1 -timeout 30m -parallel 3 -args \
	  -root="$(CURDIR)"/$(BIN)/host-root -dist="$(CURDIR)"/dist -previous="$(CURDIR)"/$(PREVIOUS)

chart-test: is-root build $(PREVIOUS) ## Run the Helm chart under Kubernetes' controllers, with a stand-in for the kubelet; needs root
	@GO=$(GO) .ci/install kubernetes
	cd deploy/kubernetes/test && $(GO) test -vet=off -count=1 -timeout 30m -v . -args -muster="$(CURDIR)"/$(BIN)/muster \
	  -previous="$(CURDIR)"/$(PREVIOUS) -tools="$(CURDIR)"/$(BIN)/chart-tools/bin

kubelet-test: is-root ## Follow the Kubernetes guide on a real node, and count lost requests; needs root and cgroup v1
	@GO=$(GO) .ci/install kubelet
	$(MAKE) dist ARCHES=$(NATIVE) LAPTOPS=
	deploy/kubernetes/kubelet-test/run $(BIN)/kubelet $(BIN)/muster dist/muster-*-image.tar

newcomer-test: is-root build ## Run the README's two commands as an ordinary user in a minimal Debian root; needs root
	GO=$(GO) .ci/install newcomer
	GO=$(GO) .ci/newcomer

release-check: ## Run a bounded version of each long-running test, or resume; needs root (ONLY=regexp)
	@GO=$(GO) .ci/prerequisites '$(ONLY)'
	@GO=$(GO) .ci/install $(if $(filter .,$(ONLY)),all) || echo "the proofs that need these programs will fail"
	@.ci/release-check '$(ONLY)'

record-release: NAME = $(shell git rev-parse HEAD | cut -c1-7)
record-release: ## Record this commit's interfaces and data as the last release, for the compatibility tests
	$(GO) test -count=1 -run Released ./internal/test/compat ./cmd/internal/cli ./cmd/internal/cli/backup ./internal/test/e2e/upgrade -args -record=$(NAME)
	find internal/test/compat/$$(cut -c1-7 .ci/last-release) -name '*.txt' ! -name stored.txt -delete
	touch internal/test/compat/$(NAME)/breaks.txt
	git rev-parse HEAD > .ci/last-release
