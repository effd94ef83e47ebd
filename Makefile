# Muster's tasks. `make test` and `make check` need Go alone; what else they use
# they fetch through Go's module proxy or install (see .ci/install).
SHELL   := /bin/bash
GO      ?= go
BIN     := bin
PKGS    := ./...
SEED    ?= 1
TIME    ?= 10m
FUZZTIME ?= 10s
ONLY     ?= .
KILLS    ?= 200
LINT    := $(GO) tool -modfile=.ci/tools.mod golangci-lint

# All targets compile as a release is compiled, so each package is compiled once. The race detector alone needs cgo.
export CGO_ENABLED = 0
export GOFLAGS := $(sort $(shell $(GO) env GOFLAGS) -trimpath)

.PHONY: build deps test race models sim sim-shrink sim-mutants sim-crash sim-soak kills chaos discovery-chaos fuzz recipes-chaos overload compat differential differential-record bench bench-etcd lint proto cluster check clean

build: ## one static binary in bin/
	$(GO) build -o $(BIN)/muster ./cmd/muster

deps: ## etcdctl, dig, strace, sqlite3, jq and curl, which the tests use
	@GO=$(GO) .ci/install

# Tests with real processes mostly wait, so one package more runs than there are cores.
AT_ONCE ?= $(shell echo $$(($$(getconf _NPROCESSORS_ONLN) + 1)))

# The simulator runs apart, to have its report printed. Vetting is lint's job. Go's cache of results doesn't see the binary change.
test race: export MUSTER_E2E_BINARY = $(CURDIR)/$(BIN)/muster
test: deps build ## every test, fixed simulation seeds and the quick half of the mutation gate included
	$(GO) test -vet=off -count=1 -timeout 20m -p $(AT_ONCE) $$($(GO) list $(PKGS) | grep -v /core/simtest)
	set -o pipefail; $(GO) test -vet=off -count=1 -timeout 20m -v ./core/simtest | grep -vE '^ *(=== |--- PASS|PASS$$)|^time='
	$(GO) test -vet=off -count=1 -timeout 20m -tags simbugs -short -run 'TestMutants|TheModel' ./core/simtest $(MODELS)

# Packages that only start the real binary have nothing for the race detector.
RACE_PKGS = $(shell $(GO) list $(PKGS) | grep -vE 'muster/internal/(test/(e2e|chaos|platform|differential|ecosystem|agent)|cli/registrar)$$|musterhq/muster(/docs)?$$')

race: build ## the same under the race detector, fewer seeds
	CGO_ENABLED=1 MUSTER_TEST_SERVER="$(CURDIR)/$(BIN)/muster server --dns-listen=" $(GO) test -vet=off -race -p $(AT_ONCE) -short -timeout 15m $(RACE_PKGS)

# Whatever plays histories against a model.
MODELS = $(shell grep -rl --include='*_test.go' muster/internal/testutil/modeltest core discovery dnsserver recipes | xargs -n1 dirname | sort -u | sed 's|^|./|')

models: ## fresh histories of everything that has a sequential model beside it; one that fails is shrunk: make models TIME=5m
	$(GO) test $(MODELS) -run TheModel -count=1 -timeout 0 -args -models=$(TIME)
	$(GO) test ./internal/agent/etcdproxy -run RandomHistories -count=1 -timeout 0 -args -histories 200

sim: ## replay one simulation: make sim SEED=42 ARGS='-members=3 -without=pause'
	$(GO) test ./core/simtest -run TestSeed -v -count=1 -args -seed=$(SEED) $(ARGS)

sim-shrink: ## the smallest run that still shows a seed's failure: make sim-shrink SEED=42
	$(GO) test ./core/simtest -run TestShrink -v -count=1 -args -shrink -seed=$(SEED) $(ARGS)

sim-mutants: ## every known bug is switched on in turn and must be found
	$(GO) test ./core/simtest -tags simbugs -run TestMutants -v -count=1

sim-crash: ## a power cut at every I/O of small workloads, membership and restore included, in every way, once and twice
	$(GO) test ./core/simtest -run TestEveryCrashPoint -v -count=1 -timeout 0 -args -every

# Not through `go test`, which passes no signal on: Ctrl-C or SIGTERM ends it early, with its report.
sim-soak: ## fresh seeds on all cores, and a report: make sim-soak TIME=8h ARGS=-users
	$(GO) test -c -o $(BIN)/simtest ./core/simtest
	@$(BIN)/simtest -test.run '^TestSoak$$' -test.timeout 0 -soak=$(TIME) $(ARGS)

# Not through `go test` either. Without SEED=n each run has a new one, and prints it.
CHAOS_SEED = $(if $(filter-out file,$(origin SEED)),-seed=$(SEED))

kills: ## kill -9 of any or all of three members, at any moment, under load: make kills KILLS=200 SEED=n
	$(GO) test -c -o $(BIN)/chaos ./internal/test/chaos
	@$(BIN)/chaos -test.run '^TestKills' -test.v -test.timeout 0 -kills=$(KILLS) $(CHAOS_SEED) $(ARGS)

chaos: ## three members in network namespaces, every kind of fault (needs root, or user namespaces): make chaos TIME=10m SEED=n ARGS='-faults=cut'
	$(GO) test -c -o $(BIN)/chaos ./internal/test/chaos
	@$(BIN)/chaos -test.run '^TestStorm' -test.timeout 0 -chaos=$(TIME) $(CHAOS_SEED) $(ARGS)

discovery-chaos: ## three members, twenty agents with 2,000 instances, everything maltreated: make discovery-chaos TIME=10m
	$(GO) test ./internal/test/chaos -run TestRegistryUnder -v -count=1 -timeout 0 -args -registry=$(if $(filter-out file,$(origin TIME)),$(TIME),10m) $(CHAOS_SEED)

.PHONY: platform platform-mutants
# The last release's binary, for the event "upgrade".
PREVIOUS := $(BIN)/muster-$(shell cut -c1-7 .ci/last-release)
$(PREVIOUS):
	set -o pipefail; dir=$$(mktemp -d) && trap 'rm -rf '$$dir EXIT && git archive $$(cat .ci/last-release) | tar -x -C $$dir && \
	  cd $$dir && $(GO) build -buildvcs=false -o $(CURDIR)/$@ ./cmd/muster

platform: build $(PREVIOUS) ## members, agents and a link under random events, with every reader checked: make platform TIME=20m SEED=n EVENTS=restore,clone
	$(GO) test -c -o $(BIN)/platform ./internal/test/platform
	@MUSTER_E2E_BINARY=$(BIN)/muster $(BIN)/platform -test.run '^TestLookups' -test.v -test.timeout 0 -time=$(TIME) -events=$(EVENTS) -previous=$(PREVIOUS) $(CHAOS_SEED) $(ARGS)

platform-mutants: ## each known bug of the registry, the agent and links is switched on in turn and must be found
	$(GO) build -tags simbugs -o $(BIN)/muster-simbugs ./cmd/muster
	$(GO) test -c -o $(BIN)/platform ./internal/test/platform
	@MUSTER_E2E_BINARY=$(BIN)/muster-simbugs $(BIN)/platform -test.run '^TestKnownBugs' -test.v -test.timeout 0 -mutants $(CHAOS_SEED) $(ARGS)

fuzz: ## each fuzz target for ten seconds; make fuzz FUZZTIME=2m ONLY=FuzzConfig
	@GO=$(GO) .ci/fuzz $(FUZZTIME) $(ONLY)

recipes-chaos: ## the users of all recipes while members, clients and wires are maltreated: make recipes-chaos TIME=5m
	$(GO) test ./internal/test/e2e -run TestRecipesUnderFaults -v -count=1 -timeout 0 -args -recipes=$(TIME) $(ARGS)

.PHONY: examples-outage
examples-outage: ## every example, built in a module of its own, through a 40 s outage, a rolling restart and a restore: two minutes
	$(GO) test ./internal/test/e2e -run TestExamplesSurvive -v -count=1 -timeout 0 -args -examples $(ARGS)

.PHONY: upgrades
upgrades: ## one member and three are upgraded from every release, under load, beside old clients: make upgrades TIME=1m
	$(GO) test ./internal/test/e2e -run TestClustersAreUpgraded -v -count=1 -timeout 0 -args -upgrades=$(if $(filter-out file,$(origin TIME)),$(TIME),20s)

ETCD := $(BIN)/bench-etcd-server

.PHONY: light-user stalled-clients
overload: light-user ## light-user, then ten times the writes that one member, and three, take on: make overload TIME=1m
	$(GO) test ./internal/test/e2e -run TestOverload -v -count=1 -timeout 0 -args -overload=$(if $(filter-out file,$(origin TIME)),$(TIME),30s)

light-user: $(ETCD) ## a light user beside another's writes, reads, searches and logins, and on etcd: make light-user ONLY=reads/muster
	$(GO) test ./internal/test/e2e -run 'TestALightUser/$(ONLY)' -v -count=1 -timeout 0 -args -light-user=8s -light-user-etcd=$(abspath $(ETCD))

stalled-clients: ## 1,000 stalled clients on every route; prints the peak memory for each
	MUSTER_STALLED_CLIENTS=1000 $(GO) test ./internal/test/e2e -run TestStalledClients -v -count=1 -timeout 90m

compat: deps ## etcd's own client and command line against the binary
	$(GO) test -count=1 -timeout 10m ./internal/test/e2e

# Needs Debian's protobuf-compiler. What it writes is committed.
PROTO = recipes/rpc/v3lockpb/v3lock recipes/rpc/v3electionpb/v3election
proto: ## code from the .proto files
	$(GO) build -o $(BIN)/ google.golang.org/protobuf/cmd/protoc-gen-go
	GOBIN=$(CURDIR)/$(BIN) $(GO) install google.golang.org/grpc/cmd/protoc-gen-go-grpc@v1.6.2
	GOBIN=$(CURDIR)/$(BIN) $(GO) install github.com/grpc-ecosystem/grpc-gateway/v2/protoc-gen-grpc-gateway@v2.29.0
	for p in $(PROTO); do d=$$(dirname $$p); mkdir -p $$d/gw; PATH=$(CURDIR)/$(BIN):$$PATH protoc -I recipes/rpc/etcd -I $$d \
	  --go_out=$$d --go_opt=paths=source_relative --go-grpc_out=$$d --go-grpc_opt=paths=source_relative \
	  --grpc-gateway_out=$$d/gw --grpc-gateway_opt=paths=source_relative,standalone=true,grpc_api_configuration=$$p.yaml $$p.proto || exit; done

.PHONY: ecosystem
ecosystem: deps $(BIN)/bench-coredns ## programs of others, unmodified, against real members: all that internal/test/ecosystem has
	.ci/install ecosystem all
	$(GO) test ./internal/test/ecosystem -run '$(ONLY)' -v -count=1 -timeout 0 -args -all
	$(if $(filter .,$(ONLY)),$(MAKE) alerts)

.PHONY: alerts
alerts: ## members are broken in each way that an alert is for, under a real Prometheus: three minutes
	.ci/install ecosystem
	$(GO) test ./internal/test/e2e -run TestEveryAlert -v -count=1 -timeout 0 -parallel 6 -args -alerts

$(ETCD): internal/bench/etcdserver/go.mod internal/bench/etcdserver/main.go
	cd $(<D) && $(GO) build -o $(CURDIR)/$@ .

COREDNS := $(BIN)/bench-coredns

$(COREDNS): internal/bench/corednsserver/go.mod internal/bench/corednsserver/main.go
	cd $(<D) && $(GO) build -o $(CURDIR)/$@ .

differential: build $(ETCD) ## random requests to etcd v3.7 and to Muster, and each one's snapshots to the other: make differential TIME=5m SEED=7 ARGS=-tree=123
	$(GO) test ./internal/test/differential -run "TestASnapshot|TestEtcdAndMusterAnswerAlike" -v -count=1 -timeout 0 -args \
	  -etcd=$(CURDIR)/$(ETCD) -muster=$(CURDIR)/$(BIN)/muster -seed=$(SEED) -time=$(TIME) $(ARGS)

differential-record: $(ETCD) ## writes down what etcd answers, for make test
	$(GO) test ./internal/test/differential -run TestRecordWhatEtcdAnswers -v -count=1 -args \
	  -etcd=$(CURDIR)/$(ETCD) -record=$(CURDIR)/internal/test/differential/testdata/etcd-3.7.3.txt
	$(GO) test ./internal/test/differential -run TestTheGatewayAnswersAsEtcdDid -v -count=1 -args -etcd=$(CURDIR)/$(ETCD) -rewrite
	cd internal/bench/etcdserver && $(GO) run $(CURDIR)/internal/cli/server/testdata/etcdmetrics.go > $(CURDIR)/internal/cli/server/testdata/etcd-3.7.3-metrics.txt

# The last of each earlier minor version, whose module has the same commands.
EARLIER = 3.5.36 3.6.17
$(BIN)/etcd-%: internal/bench/etcdserver/main.go
	dir=$$(mktemp -d) && trap 'rm -rf '$$dir EXIT && cp $< $$dir && cd $$dir && $(GO) mod init example.com/etcd && \
	  $(GO) get go.etcd.io/etcd/server/v3@v$* go.etcd.io/etcd/etcdutl/v3@v$* && $(GO) build -o $(CURDIR)/$@ .

.PHONY: differential-snapshots
differential-snapshots: build $(ETCD) $(EARLIER:%=$(BIN)/etcd-%) ## snapshots go to and from each etcd since 3.5; what etcd saved is kept for make test
	cp $(ETCD) $(BIN)/etcd-3.7.3
	for v in $(EARLIER) 3.7.3; do $(GO) test ./internal/test/differential -run TestASnapshot -v -count=1 -args -muster=$(CURDIR)/$(BIN)/muster \
	  -etcd=$(CURDIR)/$(BIN)/etcd-$$v -saved=$(CURDIR)/internal/test/differential/testdata/saved-by-etcd-$$v || exit; done

bench: ## micro-benchmarks beside the code
	$(GO) test -run '^$$' -bench . -benchmem $(PKGS)

PARTS ?= light,crowd,crowd-tls,three,idle,idle-three,footprint,plain,secured,million,lists
bench-etcd: build $(ETCD) ## Muster and etcd v3.7 under the same loads, in turn, for over an hour: make bench-etcd PARTS=light,idle
	$(BIN)/muster bench compare --etcd $(ETCD) --rounds 5 --parts $(PARTS) $(ARGS)

.PHONY: bench-dns
bench-dns: build $(COREDNS) ## Muster's DNS and CoreDNS', asked the same, in turn
	$(BIN)/muster bench compare-dns --coredns $(COREDNS) $(ARGS)

.PHONY: bench-discovery
CONSUL ?= consul
bench-discovery: build ## Muster's registry and Consul's, in turn: make bench-discovery CONSUL=PATH (conda-forge has one)
	$(BIN)/muster bench compare-discovery --consul $(CONSUL) $(ARGS)

.PHONY: bench-recipes
bench-recipes: build ## queues, topics and locks against their goals, on a member of its own: about a minute
	$(GO) test -c -o $(BIN)/bench-etcd-recipes ./internal/bench/etcdrecipes
	$(BIN)/muster bench recipes --etcd-recipes $(BIN)/bench-etcd-recipes $(ARGS)

.PHONY: agent-outage agent-restarts agent-footprint bench-proxy link-costs link-chaos
agent-outage: ## agents through five minutes without the cluster, and 20 rounds of lost registrations
	$(GO) test ./internal/test/agent -count 1 -v -timeout 20m -run 'ThroughAnOutage|NeverGivesUp' -outage 5m -cycles 20

agent-restarts: ## rolling restarts of 20 agents under load
	$(GO) test ./internal/test/agent -count 1 -v -run RollingRestart -agents 20

agent-footprint: ## an agent's memory and processor time
	$(GO) test ./internal/test/agent -count 1 -v -run Footprint -footprint 40s

bench-proxy: $(ETCD) ## processor time of a put through the agent and through etcd grpc-proxy; 1,000 watching clients
	$(GO) test ./internal/test/e2e -count=1 -v -run TestEtcdEndpointCosts -grpc-proxy $(abspath $(ETCD))

link-costs: ## what a link to another data centre costs, at 80 ms over TLS (needs user namespaces)
	$(GO) test ./internal/cli/link -run TestWhatALinkCosts -v -count=1 -args -costs

link-chaos: ## three linked clusters in network namespaces are cut, frozen, restored and refounded
	$(GO) test ./internal/cli/link -run TestThreeLinked -v -count=1 -args -chaos

.PHONY: console-test console-matrix console-pictures console-scale
CONSOLE := npm --prefix internal/console/ui --silent
CONSOLE_TOOLS := internal/console/ui/node_modules/.package-lock.json
$(CONSOLE_TOOLS): internal/console/ui/package-lock.json
	npm --prefix internal/console/ui ci --ignore-scripts --no-audit --no-fund

console-test: build $(CONSOLE_TOOLS) ## the console's types, and its pages in a real browser (needs Node.js and chromium)
	$(CONSOLE) run check
	$(CONSOLE) test

console-matrix: ## the same in both languages and themes, with users on and off
	CONSOLE_MATRIX=1 $(MAKE) console-test

console-pictures: build $(CONSOLE_TOOLS) ## a picture of each page, in bin/console-pictures
	$(CONSOLE) run pictures

console-scale: build $(CONSOLE_TOOLS) ## times each page with a million keys and 10,000 services; fails above 200 ms
	$(CONSOLE) run scale

.PHONY: dist dist-smoke dist-test
ARCHES ?= amd64 arm64
LAPTOPS ?= darwin-amd64 darwin-arm64 windows-amd64 windows-arm64
DIST    = cd deploy/dist && $(GO)
dist: ## what a release consists of, in dist/: archives, packages, an image, checksums; the same for everybody who builds that commit
	$(GO) build -buildvcs=true -o $(BIN)/muster ./cmd/muster
	for a in $(ARCHES); do GOOS=linux GOARCH=$$a $(GO) build -buildvcs=true -ldflags='-s -w' -o $(BIN)/linux-$$a/muster ./cmd/muster || exit; done
	for p in $(LAPTOPS); do GOOS=$${p%-*} GOARCH=$${p#*-} $(GO) build -buildvcs=true -ldflags='-s -w' -o $(BIN)/$$p/muster ./cmd/muster || exit; done
	$(DIST) build -o $(CURDIR)/$(BIN)/muster-dist .
	cd deploy/dist && $(CURDIR)/$(BIN)/muster-dist -out $(CURDIR)/dist -tool $(CURDIR)/$(BIN)/muster $(ARCHES:%=$(CURDIR)/$(BIN)/linux-%/muster) $(LAPTOPS:%=$(CURDIR)/$(BIN)/%/muster)

dist-smoke: ## the same for this machine alone, and its packages and image are tried over this machine's root file system (needs root)
	rm -rf $(BIN)/linux-*
	$(MAKE) dist ARCHES=$$($(GO) env GOARCH) LAPTOPS=
	$(DIST) test -count=1 .

# The smallest Debian there is, fetched once; the tests write to a layer over it.
CLEAN := $(BIN)/clean-root
dist-test: dist ## packages and image are installed, started, upgraded from the last release with data, and removed in a clean root file system (needs root and debootstrap)
	mkdir -p $(BIN)/last-release/source
	git archive $$(cat .ci/last-release) | tar -x -C $(BIN)/last-release/source
	cd $(BIN)/last-release/source && $(GO) build -buildvcs=false -o ../muster ./cmd/muster
	test -e $(CLEAN)/etc/os-release || { rm -rf $(CLEAN); debootstrap --variant=minbase stable $(CLEAN) $$(apt-get indextargets --format '$$(REPO_URI)' | head -1); }
	$(DIST) test -count=1 -v . -args -older=$(CURDIR)/$(BIN)/last-release/muster -root=$(CURDIR)/$(CLEAN)

.PHONY: chart-test
chart-test: build ## the Helm chart is rendered by Helm's engine, read by Kubernetes' types, and its pods' lives are lived by real processes (needs root)
	cd deploy/kubernetes/test && $(GO) test -count=1 -v . -args -muster=$(CURDIR)/$(BIN)/muster

.PHONY: record-release
record-release: ## writes down what this commit offers, and a small data directory, for all later ones to keep, as part of its release: make record-release NAME=v1.0.0
	$(GO) test -count=1 -run Released ./internal/test/compat ./internal/cli ./internal/test/e2e -args -record=$(NAME)

# What people have on their laptops: ctl, the SDK, and a member to try things with.
PORTABLE = ./cmd/muster ./internal/cli/ctl ./sdk/... ./recipes/... ./discovery/...
.PHONY: vet-laptops
vet-laptops: ## compile and vet, for macOS and Windows, what runs there
	for os in darwin windows; do GOOS=$$os $(GO) vet $(PORTABLE) || exit; done

lint: vet-laptops ## gofmt, and golangci-lint with vet
	@test -z "$$(gofmt -l $$(git ls-files '*.go'))" || { gofmt -l $$(git ls-files '*.go'); exit 1; }
	$(LINT) run $(PKGS)

cluster: build ## three members on this machine, until Ctrl-C
	@$(BIN)/muster server --help >/dev/null
	@trap 'kill 0' INT TERM; for i in 1 2 3; do \
	  $(BIN)/muster server --name m$$i --data-dir m$$i.muster --dns-listen 127.0.0.1:$$((8600+i)) \
	    --listen-client-urls http://127.0.0.1:$${i}2379 --advertise-client-urls http://127.0.0.1:$${i}2379 \
	    --listen-peer-urls http://127.0.0.1:$${i}2380 --initial-advertise-peer-urls http://127.0.0.1:$${i}2380 \
	    --join http://127.0.0.1:12380,http://127.0.0.1:22380,http://127.0.0.1:32380 & done; wait

check: lint build test race ## what CI runs

clean:
	rm -rf $(BIN) dist
