# Benchmarks. docs/design/measurements.md has their results.

##@ Benchmarks

bench: ## Run the Go benchmarks
	$(GO) test -run '^$$' -bench . -benchmem $(PKGS)

LAB := $(BIN)/musterlab
lab: build ## Build bin/musterlab, which runs the comparisons with other systems
	$(GO) build -o $(LAB) ./cmd/musterlab

PARTS ?= light,crowd,crowd-tls,three,serial,idle,idle-three,footprint,peak,plain,secured,million,lists,ctl
bench-etcd: lab $(ETCD) $(BIN)/etcdctl ## Compare with etcd 3.7; takes over an hour (PARTS=light,idle)
	$(GO) test -c -o $(BIN)/bench-etcd-recipes ./cmd/musterlab/etcdrecipes
	$(LAB) compare --muster $(BIN)/muster --etcd $(ETCD) --etcdctl $(BIN)/etcdctl \
	  --etcd-recipes $(BIN)/bench-etcd-recipes --rounds 5 --parts $(PARTS) $(ARGS)

# The fault "cut" needs a network namespace of its own. The other faults also run with UNSHARE=.
UNSHARE ?= unshare -rn
bench-failover: lab $(ETCD) ## Compare the pauses after a leader fails with etcd 3.7; needs user namespaces (ARGS='--faults kill --members 5', or ARGS=--help)
	$(GO) test -c -o $(BIN)/bench-etcd-recipes ./cmd/musterlab/etcdrecipes
	$(UNSHARE) $(LAB) compare-failover --muster $(BIN)/muster --etcd $(ETCD) \
	  --etcd-recipes $(BIN)/bench-etcd-recipes --dir $(BIN) $(ARGS)

bench-dns: lab $(COREDNS) ## Compare DNS with CoreDNS
	$(LAB) compare-dns --muster $(BIN)/muster --coredns $(COREDNS) $(ARGS)

CONSUL ?= $(or $(wildcard $(BIN)/consul/bin/consul),consul)
bench-discovery: lab ## Compare the registry with Consul, which conda-forge packages (CONSUL=path)
	$(LAB) compare-discovery --muster $(BIN)/muster --consul $(CONSUL) $(ARGS)

bench-fleet: build ## Measure up to 10,000 simulated hosts (ARGS='--parts fleet --sizes 1000', or ARGS=--help)
	$(GO) test -c -o $(BIN)/bench-fleet ./cmd/musterlab/fleet
	@$(BIN)/bench-fleet --muster $(BIN)/muster --consul $(CONSUL) $(ARGS)

bench-incidents: build ## Count the requests lost in incidents, beside Consul; needs root and takes hours (ONLY=app-crash SYSTEMS=muster RUNS=5 MUSTER=path SEED=n)
	GO=$(GO) .ci/install incidents
	$(GO) test -c -o $(BIN)/incidents ./internal/test/incidents
	@PATH="$(abspath $(BIN))":$$PATH:/usr/sbin MUSTER_E2E_BINARY=$(MUSTER) $(BIN)/incidents -test.run '^TestIncidents$$' -test.timeout 0 \
	  -incidents='$(ONLY)' -consul=$(CONSUL) $(SYSTEMS:%=-systems=%) $(RUNS:%=-runs=%) $(CHAOS_SEED) $(ARGS)

bench-recipes: PARTS = queue,shared,agent,topic,lock,replay,worker
bench-recipes: lab
bench-recipes: build $(ETCD) ## Measure queues, topics and locks, then run bench-jetstream; takes eleven minutes (PARTS=lock runs only that; ARGS=--help)
	$(GO) test -c -o $(BIN)/bench-etcd-recipes ./cmd/musterlab/etcdrecipes
	$(LAB) recipes --muster $(BIN)/muster --parts $(PARTS) --etcd $(ETCD) \
	  --etcd-recipes $(BIN)/bench-etcd-recipes $(ARGS)
	$(if $(filter file,$(origin PARTS)),$(MAKE) bench-jetstream ARGS=)

JETSTREAM := cmd/musterlab/jetstream
bench-jetstream: $(BIN)/bench-nats ## Compare topics and queues with NATS JetStream (ARGS='--loads shared --members 3', ARGS=--help, RELEASE=1 for the last release)
ifdef RELEASE
	$(MAKE) $(PREVIOUS)
	GO=$(GO) .ci/build-version jetstream $$(cat .ci/last-release) $(BIN)/bench-jetstream-release
	@$(BIN)/bench-jetstream-release --muster $(PREVIOUS) $(ARGS)
else
	$(MAKE) build
	$(GO) build -C $(JETSTREAM) -o "$(abspath $(BIN))"/bench-jetstream .
	@$(BIN)/bench-jetstream --muster $(BIN)/muster $(ARGS)
endif

$(BIN)/bench-nats: $(JETSTREAM)/go.mod
	$(GO) build -C $(JETSTREAM) -o "$(abspath $@)" github.com/nats-io/nats-server/v2

bench-proxy: $(ETCD) ## Compare the agent's CPU time per put with etcd grpc-proxy; measure 1,000 watchers
	$(GO) test ./internal/test/e2e/long -count=1 -v -run TestEtcdEndpointCosts -grpc-proxy "$(abspath $(ETCD))"

bench-pods: build ## Measure an agent with 110 pods, simulated through Kubernetes' API server; needs make deps FOR=ecosystem
	MUSTER_E2E_BINARY="$(CURDIR)"/$(BIN)/muster $(GO) test ./internal/test/ecosystem -count=1 -v -run TestFullNodeCosts -pods 110

bench-config: ## Measure the time and the writes of a setting's rollout (READERS=1000 BYTES=1024)
	$(GO) test ./recipes/config -count=1 -v -run TestRolloutCost -readers $(or $(READERS),1000) -bytes $(or $(BYTES),1024)

bench-backup: ## Measure backup, restore and undo
	$(GO) test ./internal/test/e2e/overload -count=1 -v -timeout 0 -run TestBackupCost -backup-round 5s
	$(GO) test ./internal/test/e2e/long -count=1 -v -run TestUndoRestoresManyKeys -undo-keys 100000
	$(GO) test ./cmd/internal/cli/backup -run '^$$' -bench Restore -benchtime 1x -restore-keys 1000000

agent-footprint: ## Measure an agent's memory and CPU time
	$(GO) test ./internal/test/agent -count 1 -v -run Footprint -footprint 40s

idle-agent: ## Count the requests that an idle agent sends
	$(GO) test ./internal/test/e2e/long -count 1 -v -timeout 15m -run TestAnIdleAgent -idle 2m

link-costs: ## Measure a link over TLS at 80 ms latency; needs user namespaces
	$(GO) test ./cmd/internal/cli/link -run TestWhatALinkCosts -v -count=1 -args -costs
