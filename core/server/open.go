package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/api/v3rpc"
	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/ops"
	"github.com/musterhq/muster/core/overload"
	"github.com/musterhq/muster/internal/base/idleticker"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/process/config"
)

// budgetBytes is the memory budget for large requests and responses. Together with garbage
// collector headroom and connection overhead, it fits into the 256 MiB that docs/operate/sizing.md
// recommends.
const budgetBytes = 60 << 20

// Open starts a member. It returns once the listeners are bound, the data is recovered and the
// servers are running. The cluster may not have a leader yet; [Server.Ready] and the log line
// "ready to serve client requests" signal readiness.
func Open(ctx context.Context, cfg Config) (_ *Server, err error) {
	if err := cfg.Prepare(); err != nil {
		return nil, err
	}
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.OpenNode == nil {
		cfg.OpenNode = openNode
	}
	cfg.ticker = new(idleticker.Ticker)
	cfg.memory = cmp.Or(cfg.memory, readMemoryLimits())
	if err := cfg.findAddress(ctx); err != nil {
		return nil, err
	}
	if err := cfg.CheckBootstrap(); err != nil {
		return nil, config.Invalid(err)
	}
	// An admin profile alone is reported later, once it is known whether its cluster still runs.
	if err := cfg.checkNoStoppedMember(); err != nil {
		return nil, errors.Join(err, cfg.checkNoAdminProfile())
	}
	if !cfg.FoundsNow() {
		for _, err := range cfg.bootstrapErrors() {
			cfg.Logger.Warn("these settings would be rejected for a new cluster; continuing because the cluster already exists", "reason-and-remedy", strings.ReplaceAll(err.Error(), "\n", "; "))
		}
	}
	for _, w := range slices.Concat(cfg.managed.warnings, cfg.plaintextWarnings()) {
		cfg.Logger.Warn(w)
	}
	cfg.warnOfLostProfile()
	cfg.warnOfRoot()
	s := &Server{cfg: cfg, log: cfg.Logger, machine: newMachineName(), clientsServed: make(chan struct{}), ready: make(chan struct{}), failed: make(chan struct{})}
	s.authKnown = make(chan struct{})
	s.ctx, s.cancel = context.WithCancel(context.WithoutCancel(ctx))
	defer func() {
		if err != nil {
			s.abortOpen(ctx)
			err = cfg.withRemedy(err)
		}
	}()

	// Bind the ports first, so that a conflict is detected before any file is touched.
	if s.listeners, err = bind(ctx, &s.cfg); err != nil {
		return nil, err
	}
	s.cfg.ListenClientURLs = boundURLs(s.cfg.ListenClientURLs, s.listeners.client)
	s.cfg.ListenClientHTTPURLs = boundURLs(s.cfg.ListenClientHTTPURLs, s.listeners.http)
	s.cfg.ListenPeerURLs = boundURLs(s.cfg.ListenPeerURLs, s.listeners.peer)
	s.cfg.ListenMetricsURLs = boundURLs(s.cfg.ListenMetricsURLs, s.listeners.metrics)
	s.cfg.applyDefaults()
	if err := s.provideCertificates(ctx); err != nil {
		return nil, err
	}
	if s.ids, err = s.cfg.identities(); err != nil {
		return nil, err
	}
	s.log.Info("starting a member", s.cfg.startAttrs(EtcdVersion)...)

	registry := s.cfg.Registry
	if registry == nil {
		registry = prometheus.NewRegistry()
	}
	instruments, err := ops.NewInstruments(registry, s.cfg.Metrics == "extensive")
	if err != nil {
		return nil, err
	}

	s.budget = budget.New(budgetBytes)
	if limit := s.cfg.memory.high; limit > 0 {
		s.budget.LimitMemory(limit, func() int64 { return s.mux.memory.used(len(s.mux.slots)) })
	}
	if tick, pressed := s.cfg.OnTick, s.cfg.OnMemoryPressure; tick != nil && pressed != nil {
		s.cfg.OnTick = func(crowded bool) {
			tick(crowded)
			if s.budget.Pressed() || s.budget.Inbound().Pressed() || s.mux.memory.isTight(len(s.mux.slots)) {
				pressed()
			}
		}
	}
	if err := registry.Register(s.budget); err != nil {
		return nil, fmt.Errorf("cannot register the memory budget metrics: %w", err)
	}

	if err := s.watchCertificates(registry); err != nil {
		return nil, err
	}
	s.serveDuringStartup(registry, instruments)

	// Create s.users before the node, because the state machine reports logins to s.users. Nothing
	// queries s.users until the node is open.
	if s.users, err = s.newUsers(); err != nil {
		return nil, err
	}

	// Open the node: lock the data directory, read the checkpoint and replay the log.
	nc, err := nodeConfig(&s.cfg, s.listeners.peer, instruments)
	if err != nil {
		return nil, err
	}
	securePeers(&nc, &s.cfg, s.ids.peer)
	if s.tlsPeers != nil {
		s.tlsPeers.track(&nc)
	}
	if err := s.cfg.configureJoin(&nc); err != nil {
		return nil, err
	}
	nc.WaitsFor, nc.Load = s.startup.WaitsFor, s.mux.load
	if tick := s.cfg.OnTick; tick != nil {
		nc.Metrics.Tick = func(load overload.State) { tick(load.Overloaded) }
	}
	nc.Metrics.LongWork = s.cfg.OnLongWork
	s.insight.attach(s, &nc, instruments)
	recordFollowerStats(&nc.Metrics, &s.followers)
	if err := s.cfg.linkWALDir(); err != nil {
		return nil, err
	}
	if err := s.cfg.forceNewCluster(ctx); err != nil {
		return nil, err
	}
	nc.ConfirmInterval = time.Duration(s.cfg.AuthTokenTTL) * time.Second / 3 // see authn.Users.Learn
	nc.Machine.LoggedIn = func(l machine.Login) { s.users.Learn(l.Auth, l.User, l.Digest, time.Unix(0, l.Time)) }
	if s.node, err = s.cfg.OpenNode(ctx, nc); err != nil {
		return nil, err
	}
	s.cfg.rearmForceNewCluster()
	if n, ok := s.node.(*node.Node); ok {
		s.clock.node.Store(n)
	}
	if err := s.awaitReplay(ctx); err != nil {
		return nil, err
	}
	s.cfg.saveAcceptedSettings()

	// Create the services for clients and operators.
	s.passwords = authn.NewGuard(s.cfg.BcryptCost, s.log)
	s.passwords.History = s.insight.History
	s.tickets = authn.NewTickets()
	if err := errors.Join(s.registerLoginMetrics(registry), s.announceHold(registry)); err != nil {
		return nil, err
	}
	s.basic = authn.NewBasic(s.users, s.passwords)
	s.lastKnown = authn.NewLastKnown(s.basic, func() bool { return s.node.Leader() != 0 })
	s.loadLogins()
	s.accessControl = access.New(outageUsers{s.users, s}).WithFallback(s.lastKnown)
	if s.cfg.EnableDistributedTracing {
		s.cfg.Traces.Logger = s.log
		if s.traces, err = ops.NewTraces(ctx, s.cfg.Traces); err != nil {
			return nil, err
		}
	}
	if err := s.newIssuer(registry); err != nil {
		return nil, err
	}
	if s.rpc, err = v3rpc.NewServer(s.rpcConfig(registry)); err != nil {
		return nil, err
	}
	operators, err := ops.New(ops.Config{
		Member: opsMember{s.node}, MemberID: s.node.ID(),
		Version: EtcdVersion, ClusterVersion: clusterVersion, StorageVersion: storageVersion,
		DataDir:      s.cfg.DataDir,
		CheckTimeout: 5*time.Second + 2*s.cfg.ElectionTimeout,
		Registry:     registry, Logger: s.log, Named: s.namedMetrics,
	})
	if err != nil {
		return nil, err
	}

	s.router = s.newRouter()
	s.router.Partial(true)
	operators.Register(s.router)
	if s.cfg.EnablePprof {
		operators.RegisterProfiles(s.router)
	}
	if s.cfg.EnableGRPCGateway {
		if err := s.mountGateway(); err != nil {
			return nil, err
		}
	}
	if s.cfg.EnableV2 {
		if err := s.mountV2(); err != nil {
			return nil, err
		}
	}
	if err := s.router.Err(); err != nil {
		return nil, err
	}

	password, err := s.bootstrapPassword()
	if err != nil {
		return nil, err
	}

	if err := registry.Register(memoryCollector{s.cfg.memory, s.isMemoryFull}); err != nil {
		return nil, fmt.Errorf("cannot register the memory metrics: %w", err)
	}
	if err := s.startCompaction(registry); err != nil {
		return nil, err
	}

	// Start serving.
	s.wg.Go(func() { s.failUnlessClosing("gRPC", s.rpc.Serve(s.mux.grpc)) })
	s.wg.Go(func() { s.issuer.Run(s.ctx) })
	if s.tlsPeers != nil {
		s.wg.Go(func() { s.tlsPeers.sweepPeers(s.ctx) })
	}
	if password == "" && !s.cfg.managed.founding && !s.cfg.NewAdminProfile {
		s.openClientPort("")
	} else {
		s.wg.Go(func() { s.openClientPort(password) })
	}
	s.serveMetrics(operators)
	s.startBackground()
	s.loginsSaved = make(chan struct{})
	s.wg.Go(s.keepLogins)
	s.wg.Go(s.shareLogins)
	s.wg.Go(s.watchNode)
	s.wg.Go(s.announceReady)
	return s, nil
}
