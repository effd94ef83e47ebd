# The long proofs. .ci/proofs lists the bounded run of each that a release needs.
SEED     ?= 1
TIME     ?= 10m
FUZZTIME ?= 10s
ONLY     ?= .
KILLS    ?= 200
MUSTER   ?= $(BIN)/muster

# $(call time-or,DEFAULT) is TIME if the caller has set it.
time-or = $(if $(filter-out file,$(origin TIME)),$(TIME),$(1))

# A long proof fails without its prerequisites, because a skipped proof would look like a passed one.
PROOFS := $(shell awk '/^(compute|system|alone) / && $$2 != "race" { print $$2 }' .ci/proofs)
$(PROOFS) bench-incidents link-costs record-release: export MUSTERTEST_REQUIRE_ALL = 1

is-root:
	@[ "$$EUID" = 0 ] || { echo "make $(MAKECMDGOALS) needs root" >&2; exit 1; }

##@ Simulation, models and fuzzing

# The packages that check histories against a model.
MODELS = $(shell grep -rl --include='*_test.go' muster/internal/testutil/modeltest core discovery dnsserver recipes internal/client internal/registry | xargs -n1 dirname | sort -u | sed 's|^|./|')

models: ## Check random histories against the sequential models (TIME=5m HISTORIES=200)
	$(GO) test $(MODELS) -run TheModel -count=1 -timeout 0 -args -models=$(TIME)
	$(GO) test ./cmd/internal/agent/etcdproxy -run RandomHistories -count=1 -timeout 0 -args -histories $(or $(HISTORIES),200)

mutants: ## Check that the models and the simulator find the known bugs that show quickly
	$(GO) test -vet=off -count=1 -timeout 40m -tags simbugs -short -run 'TestMutants|TheModel' $(sort ./core/simtest $(MODELS))

sim: ## Replay one simulation (SEED=42 ARGS='-members=3 -without=pause')
	$(GO) test ./core/simtest -run TestSeed -v -count=1 -args -seed=$(SEED) $(ARGS)

sim-shrink: ## Shrink a failing simulation (SEED=42)
	$(GO) test ./core/simtest -run TestShrink -v -count=1 -args -shrink -seed=$(SEED) $(ARGS)

sim-mutants: ## Check that the simulator finds each known bug
	$(GO) test ./core/simtest -tags simbugs -run TestMutants -v -count=1

sim-crash: ## Simulate one and two power failures at every I/O of small workloads
	$(GO) test ./core/simtest -run TestEveryCrashPoint -v -count=1 -timeout 0 -args -every

# The long runs start the test binary directly, because go test does not forward signals. Ctrl-C or
# SIGTERM then ends a run early and still prints its report.
sim-soak: ## Simulate new seeds on all cores and print a report (TIME=8h ARGS=-users)
	$(GO) test -c -o $(BIN)/simtest ./core/simtest
	@$(BIN)/simtest -test.run '^TestSoak$$' -test.timeout 0 -soak=$(TIME) $(ARGS)

fuzz: ## Run each fuzz target for 10 seconds (FUZZTIME=2m ONLY=FuzzConfig)
	@GO=$(GO) .ci/fuzz $(FUZZTIME) $(ONLY)

##@ Faults and load on real processes

# Unless SEED is given, each run chooses a seed and prints it.
CHAOS_SEED = $(if $(filter-out file,$(origin SEED)),-seed=$(SEED))

kills: ## Kill members of a loaded cluster at random (KILLS=200 SEED=n)
	$(GO) test -c -o $(BIN)/chaos ./internal/test/chaos
	@$(BIN)/chaos -test.run '^TestKills' -test.v -test.timeout 0 -kills=$(KILLS) $(CHAOS_SEED) $(ARGS)

backup-chaos: ## Kill members and backup processes, then restore 1,000 revisions (KILLS=200 SEED=n)
	$(GO) test ./internal/test/backupchaos -v -count=1 -timeout 0 -args -kills=$(KILLS) $(CHAOS_SEED)

chaos: ## Inject all fault types; needs root or user namespaces (TIME=10m SEED=n ARGS=-faults=cut)
	$(GO) test -c -o $(BIN)/chaos ./internal/test/chaos
	@$(BIN)/chaos -test.run '^TestStorm' -test.timeout 0 -chaos=$(TIME) $(CHAOS_SEED) $(ARGS)

discovery-chaos: ## Inject faults into 3 members and 20 agents with 2,000 instances (TIME=10m)
	$(GO) test ./internal/test/chaos -run TestRegistryUnder -v -count=1 -timeout 0 -args -registry=$(call time-or,10m) $(CHAOS_SEED)

recipes-chaos: ## Run all recipes, Consul's locks, shell jobs and four languages' clients under faults (TIME=5m each)
	$(GO) test -p 1 -parallel 3 ./internal/test/e2e/recipes ./internal/test/e2e/clients -run 'TestRecipesUnderFaults|TestConsumersUnderFaults|TestQueueControlsUnderFaults|TestPublishersUnderFaults|TestReleasedSubscribers|TestReleasedPublishers|TestSessionLocksUnderFaults|TestShellJobsUnderFaults|TestClientsGive' -v -count=1 -timeout 0 -args -recipes=$(TIME) $(ARGS)

link-chaos: ## Partition, freeze, restore and recreate three linked clusters
	$(GO) test ./cmd/internal/cli/link -run TestThreeLinked -v -count=1 -timeout 30m -args -chaos

platform: build $(PREVIOUS) ## Check lookups on members, agents and a link under random events (TIME=20m SEED=n EVENTS=restore,clone FOLLOW=used)
	$(GO) test -c -o $(BIN)/platform ./internal/test/platform
	@MUSTER_E2E_BINARY=$(BIN)/muster $(BIN)/platform -test.run '^TestLookups' -test.v -test.timeout 0 -time=$(TIME) -events=$(EVENTS) -follow=$(or $(FOLLOW),mixed) -previous=$(PREVIOUS) $(CHAOS_SEED) $(ARGS)

platform-mutants: ## Check that the platform test finds each known bug
	$(GO) build -tags simbugs -o $(BIN)/muster-simbugs ./cmd/muster
	$(GO) test -c -o $(BIN)/platform ./internal/test/platform
	@MUSTER_E2E_BINARY=$(BIN)/muster-simbugs $(BIN)/platform -test.run '^TestKnownBugs' -test.v -test.timeout 0 -mutants $(CHAOS_SEED) $(ARGS)

enrollment: ## Check that 1,000 hosts enroll while no other request fails; the goal is a minute
	$(GO) test ./internal/test/e2e/security -run TestManyHostsEnroll -v -count=1 -args -enroll-hosts=1000

replacements: ## Check that one token enrolls 200 hosts with recycled names, while members and CAs are replaced (HOSTS=200)
	$(GO) test ./internal/test/e2e/agent -run TestOneTokenOutlives -v -count=1 -timeout 30m -args -replacements=$(or $(HOSTS),200)

logins: ## Check that 1,000 hosts with passwords log in, and then need no hash after restarts (HOSTS=1000)
	$(GO) test ./internal/test/e2e/security -run TestHostsHashTheirPasswords -v -count=1 -timeout 30m -args -login-hosts=$(or $(HOSTS),1000)

agent-outage: ## Run agents through an outage and rounds of lost registrations (TIME=5m ROUNDS=20)
	$(GO) test ./internal/test/agent -count 1 -v -timeout 20m -run 'ThroughAnOutage|NeverGivesUp' -outage $(call time-or,5m) -cycles $(or $(ROUNDS),20)

agent-restarts: ## Restart 20 agents in turn under load
	$(GO) test ./internal/test/agent -count 1 -v -run RollingRestart -agents 20

examples-outage: ## Run the examples through an outage, a rolling restart and a restore; takes 3 minutes
	$(GO) test ./internal/test/e2e/clients -run TestExamplesSurvive -v -count=1 -timeout 0 -args -examples $(ARGS)

recycling: ## Publish settings to a Gunicorn that replaces its workers; takes 2 minutes
	$(GO) test ./internal/test/e2e/clients -run TestGunicornReplacesWorkers -v -count=1 -args -recycling $(ARGS)

ETCD := $(BIN)/bench-etcd-server

overload: light-user ## Run light-user, then offer ten times the sustainable write rate (TIME=1m)
	$(GO) test ./internal/test/e2e/overload -run TestOverload -v -count=1 -timeout 0 -args -overload=$(call time-or,30s)

recovery-under-load: build ## Check that members with little spare CPU time recover; needs root (ARGS='--phases freeze')
	$(GO) test -c -o $(BIN)/bench-fleet ./cmd/musterlab/fleet
	@$(BIN)/bench-fleet --muster $(BIN)/muster --parts recovery $(ARGS)

crowd: ## Check that a member with 256 MiB survives reconnecting TLS clients; needs root (CLIENTS=3200)
	$(GO) test ./internal/test/e2e/long -run TestASmallMemberSurvivesACrowd -v -count=1 -args -crowd=$(or $(CLIENTS),3200)

leaks: ## Check that three members with 256 MiB survive clients that leak watches and waiting calls; needs root
	$(GO) test ./internal/test/e2e/long -run TestLeaksLeaveSmallMembersAlive -v -count=1 -args -leaks

ageing: $(PREVIOUS) ## Check that members with 512 MiB survive history, a full store, an undo and an upgrade; needs root
	$(GO) test ./internal/test/e2e/long -run TestSmallMembers -v -count=1 -timeout 30m -args -ageing

light-user: $(ETCD) ## Measure a light user beside a heavy one, on Muster and etcd (ONLY=reads/muster)
	$(GO) test ./internal/test/e2e/overload -run 'TestALightUser/$(ONLY)' -v -count=1 -timeout 0 -args -light-user=8s -light-user-etcd="$(abspath $(ETCD))"

stalled-clients: ## Measure peak memory with stalled clients on each route (CLIENTS=1000)
	MUSTER_STALLED_CLIENTS=$(or $(CLIENTS),1000) $(GO) test ./internal/test/e2e/overload -run TestStalledClients -v -count=1 -timeout 90m

alerts: ## Trigger every alert under a real Prometheus; takes 3 minutes
	.ci/install ecosystem
	$(GO) test ./internal/test/e2e/long -run TestEveryAlert -v -count=1 -timeout 0 -parallel 6 -args -alerts

notices: build ## Check which incidents reach Alertmanager's receiver; needs root and takes 9 minutes
	$(GO) test ./internal/registry/sweep -run 'TestLastingOutage|TestStoppingAProgram' -count=1 -args -all-outages
	GO=$(GO) .ci/install incidents
	PATH=$$PATH:/usr/sbin $(GO) test ./internal/test/incidents -run TestNotices -v -count=1 -timeout 0 -parallel 6 -args -notices

packet-loss: build ## Check that 2 % packet loss and busy CPUs take no instance out of traffic; needs root and nft (TIME=30m)
	GO=$(GO) .ci/install incidents
	PATH=$$PATH:/usr/sbin $(GO) test ./internal/test/incidents -run TestPacketLoss -v -count=1 -timeout 0 -args -packet-loss=$(call time-or,30m)

programs: ## Check that starved CPUs and a dead gateway make no healthy program suspect; needs root (PROGRAMS=2000 TIME=1m)
	PATH=$$PATH:/usr/sbin $(GO) test ./internal/test/programs -run TestOnlyDeadPrograms -v -count=1 -timeout 30m -args \
	  -programs=$(or $(PROGRAMS),2000) -starve=$(call time-or,1m)

load-balancer: build ## Check what a site behind HAProxy loses when its member fails; needs root and takes 2 minutes (MUSTER=path)
	GO=$(GO) .ci/install incidents
	MUSTER_E2E_BINARY=$(abspath $(MUSTER)) $(GO) test ./internal/test/incidents -run TestLoadBalancer -v -count=1 -parallel 6 -args -load-balancer

##@ Compatibility

compat: try-deps ## Run the end-to-end tests, including etcd's client and etcdctl
	$(GO) test -p 1 -count=1 -timeout 10m ./internal/test/e2e/...

upgrades: $(PREVIOUS) ## Upgrade from the last release and go back, under load and with its clients (TIME=1m)
	$(GO) test ./internal/test/e2e/upgrade -run 'TestClustersAreUpgraded|TestAProductionUpgrade' -v -count=1 -timeout 0 -args \
	  -upgrades=$(call time-or,20s)

third-parties: $(BIN)/bench-coredns ## Run unmodified third-party programs against real members (ONLY=regexp EXCEPT=regexp)
	.ci/install all
	$(GO) test ./internal/test/ecosystem -run '$(ONLY)' -skip '$(EXCEPT)' -v -count=1 -timeout 0 -parallel 2 -args -all

ecosystem: third-parties ## Run third-parties, consul-differential and alerts
	$(if $(filter .,$(ONLY)),$(MAKE) consul-differential TIME=2m)
	$(if $(filter .,$(ONLY)),$(MAKE) alerts)

consul-differential: ## Compare with Consul on random requests (TIME=5m SEED=7 ARGS=-follow=used)
	.ci/install ecosystem
	$(GO) test ./internal/test/consuldiff -v -count=1 -timeout 0 -args -seed=$(SEED) -time=$(TIME) $(ARGS)

$(ETCD): cmd/musterlab/etcdserver/go.mod cmd/musterlab/etcdserver/main.go
	cd $(<D) && $(GO) build -o "$(CURDIR)"/$@ .

COREDNS := $(BIN)/bench-coredns

$(COREDNS): cmd/musterlab/corednsserver/go.mod cmd/musterlab/corednsserver/main.go
	cd $(<D) && $(GO) build -o "$(CURDIR)"/$@ .

differential: build $(ETCD) ## Compare with etcd 3.7 on random requests and snapshots (TIME=5m SEED=7 ARGS=-tree=123)
	$(GO) test ./internal/test/differential -run "TestASnapshot|TestEtcdAndMusterAnswerAlike" -v -count=1 -timeout 0 -args \
	  -etcd="$(CURDIR)"/$(ETCD) -muster="$(CURDIR)"/$(BIN)/muster -seed=$(SEED) -time=$(TIME) $(ARGS)

differential-record: $(ETCD) ## Record etcd's responses for the tests
	$(GO) test ./internal/test/differential -run TestRecordWhatEtcdAnswers -v -count=1 -args \
	  -etcd="$(CURDIR)"/$(ETCD) -record="$(CURDIR)"/internal/test/differential/testdata/etcd-3.7.3.txt
	$(GO) test ./internal/test/differential -run TestTheGatewayAnswersAsEtcdDid -v -count=1 -args -etcd="$(CURDIR)"/$(ETCD) -rewrite
	cd cmd/musterlab/etcdserver && $(GO) run "$(CURDIR)"/cmd/internal/member/testdata/etcdmetrics.go \
	  > "$(CURDIR)"/cmd/internal/member/testdata/etcd-3.7.3-metrics.txt

# The latest patch release of each earlier minor version. The same main.go builds against all.
EARLIER = 3.5.36 3.6.17
$(BIN)/etcd-%: cmd/musterlab/etcdserver/main.go
	GO=$(GO) .ci/build-version etcd $* $@

differential-snapshots: build $(ETCD) $(EARLIER:%=$(BIN)/etcd-%) ## Exchange snapshots with each etcd since 3.5, and record etcd's for the tests
	cp $(ETCD) $(BIN)/etcd-3.7.3
	for v in $(EARLIER) 3.7.3; do $(GO) test ./internal/test/differential -run TestASnapshot -v -count=1 -args -muster="$(CURDIR)"/$(BIN)/muster \
	  -etcd="$(CURDIR)"/$(BIN)/etcd-$$v -saved="$(CURDIR)"/internal/test/differential/testdata/saved-by-etcd-$$v || exit; done
