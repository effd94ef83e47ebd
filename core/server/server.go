package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/api/v2http"
	"github.com/musterhq/muster/core/api/v3json"
	"github.com/musterhq/muster/core/api/v3rpc"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/ops"
	"github.com/musterhq/muster/internal/budget"
	"github.com/musterhq/muster/internal/budget/grpcbudget"
	"github.com/musterhq/muster/internal/dialopt"
	"github.com/musterhq/muster/internal/idleticker"
)

// The etcd versions that this release reports. Clients parse them as plain version numbers and
// enable features accordingly.
const (
	EtcdVersion    = "3.7.3"
	clusterVersion = "3.7.0"
	storageVersion = "3.7.0"
)

// budgetBytes is the memory budget for large requests and responses. Together with garbage
// collector headroom and connection overhead, it fits into the 256 MiB that docs/operate/sizing.md
// recommends.
const budgetBytes = 60 << 20

// A Server is a running member and its listeners.
type Server struct {
	cfg           Config
	log           *slog.Logger
	node          Node
	users         *authn.Users
	passwords     *authn.Guard
	basic         *authn.Basic
	lastKnown     *authn.LastKnown
	listeners     *listeners
	ids           identities
	machine       *machineName
	accessControl *access.Authorizer
	budget        *budget.Budget // shared by all listeners
	router        *access.Router
	mux           *portMux
	startup       *startupHandler // handles HTTP until the member serves clients
	rpc           *v3rpc.Server
	internalConns []*grpc.ClientConn // in-process connections of the JSON and v2 APIs
	insight       Insight
	followers     v2http.Followers
	gateway       *v3json.Gateway // nil if disabled
	traces        *ops.Traces     // nil if disabled
	http          []*http.Server
	mounted       []<-chan struct{} // one channel per background task, closed once it is serving

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup // all goroutines of this package

	clientsServed chan struct{} // closed once clients are served
	ready         chan struct{} // closed once the member has logged that it is ready
	loginsSaved   chan struct{} // closed once keepLogins has returned
	failed        chan struct{} // closed after err is set
	failOnce      sync.Once
	err           error
	closeOnce     sync.Once
	closeErr      error
}

// Open starts a member. It returns once the listeners are bound, the data is recovered and the
// servers are running. The cluster may not have a leader yet; [Server.Ready] and the log line
// "ready to serve client requests" signal readiness.
func Open(ctx context.Context, cfg Config) (_ *Server, err error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.OpenNode == nil {
		cfg.OpenNode = openNode
	}
	cfg.ticker = new(idleticker.Ticker)
	if err := cfg.checkBootstrap(); err != nil {
		if !cfg.AllowInsecure || !errors.Is(err, errNoClientAuth) {
			return nil, err
		}
		cfg.Logger.Warn("bootstrapping a cluster that does not authenticate clients", "remedy", "--client-cert-auth or --initial-root-password-file")
	}
	if !cfg.FoundsNow() {
		for _, err := range cfg.bootstrapErrors() {
			cfg.Logger.Warn("these settings would be rejected for a new cluster; continuing because the cluster already exists", "reason-and-remedy", strings.ReplaceAll(err.Error(), "\n", "; "))
		}
	}
	for _, w := range cfg.plaintextWarnings() {
		cfg.Logger.Warn(w)
	}
	s := &Server{cfg: cfg, log: cfg.Logger, machine: newMachineName(), clientsServed: make(chan struct{}), ready: make(chan struct{}), failed: make(chan struct{})}
	s.ctx, s.cancel = context.WithCancel(context.WithoutCancel(ctx))
	defer func() {
		if err != nil {
			s.abortOpen(ctx)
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
	if tick, pressed := s.cfg.OnTick, s.cfg.OnMemoryPressure; tick != nil && pressed != nil {
		s.cfg.OnTick = func() {
			if tick(); s.budget.Pressed() || s.budget.Inbound().Pressed() {
				pressed()
			}
		}
	}
	if err := registry.Register(s.budget); err != nil {
		return nil, fmt.Errorf("cannot register the memory budget metrics: %w", err)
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
	if err := s.cfg.configureJoin(&nc); err != nil {
		return nil, err
	}
	nc.WaitsFor = s.startup.WaitsFor
	s.insight.attach(s, &nc, instruments)
	recordFollowerStats(&nc.Metrics, &s.followers)
	if err := s.cfg.linkWALDir(); err != nil {
		return nil, err
	}
	if err := s.cfg.forceNewCluster(ctx); err != nil {
		return nil, err
	}
	nc.Machine.LoggedIn = func(l machine.Login) { s.users.Learn(l.Auth, l.User, l.Digest, time.Unix(0, l.Time)) }
	if s.node, err = s.cfg.OpenNode(ctx, nc); err != nil {
		return nil, err
	}
	if err := s.awaitReplay(ctx); err != nil {
		return nil, err
	}

	// Create the services for clients and operators.
	s.passwords = authn.NewGuard(s.cfg.BcryptCost, s.log)
	s.basic = authn.NewBasic(s.users, s.passwords)
	s.lastKnown = authn.NewLastKnown(s.basic, func() bool { return s.node.Leader() != 0 })
	s.loadLogins()
	s.accessControl = access.New(s.users).WithFallback(s.lastKnown)
	if s.cfg.EnableDistributedTracing {
		s.cfg.Traces.Logger = s.log
		if s.traces, err = ops.NewTraces(ctx, s.cfg.Traces); err != nil {
			return nil, err
		}
	}
	if s.rpc, err = v3rpc.NewServer(s.rpcConfig(registry)); err != nil {
		return nil, err
	}
	operators, err := ops.New(ops.Config{
		Member: opsMember{s.node}, MemberID: s.node.ID(),
		Version: EtcdVersion, ClusterVersion: clusterVersion, StorageVersion: storageVersion,
		DataDir:      s.cfg.DataDir,
		CheckTimeout: 5*time.Second + 2*s.cfg.ElectionTimeout,
		Registry:     registry, Logger: s.log,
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

	if err := s.startCompaction(registry); err != nil {
		return nil, err
	}

	// Start serving.
	s.wg.Go(func() { s.failUnlessClosing("gRPC", s.rpc.Serve(s.mux.grpc)) })
	if password == "" {
		s.openClientPort("")
	} else {
		s.wg.Go(func() { s.openClientPort(password) })
	}
	s.serveMetrics(operators)
	s.startBackground()
	s.loginsSaved = make(chan struct{})
	s.wg.Go(s.keepLogins)
	s.wg.Go(s.watchNode)
	s.wg.Go(s.announceReady)
	return s, nil
}

func (s *Server) newUsers() (*authn.Users, error) {
	users, err := authn.NewUsers(authn.Config{
		State:     func() *auth.State { return s.node.View().Auth },
		Index:     func() uint64 { return s.node.View().Index },
		CatchUp:   func(ctx context.Context) error { return s.node.ReadBarrier(ctx) },
		Token:     s.cfg.AuthToken,
		SimpleTTL: time.Duration(s.cfg.AuthTokenTTL) * time.Second,
	})
	if err != nil {
		return nil, fmt.Errorf("--auth-token: %w", err)
	}
	return users, nil
}

// maxRequestBytes returns the maximum request size, from which the message size limits are derived.
// The message size limits are fixed at startup. They do not follow later changes to the cluster's
// maximum request size.
func (s *Server) maxRequestBytes() int {
	return max(int(s.cfg.MaxRequestBytes), int(s.node.View().Settings.MaxRequestBytes))
}

func (s *Server) rpcConfig(registry *prometheus.Registry) v3rpc.Config {
	maxRequest := s.maxRequestBytes()
	var traces trace.TracerProvider
	if s.traces != nil {
		traces = s.traces.Provider()
	}
	return v3rpc.Config{
		Traces:     traces,
		Node:       s.node,
		Journal:    &s.insight.Journal,
		Budget:     s.budget,
		Authorizer: s.accessControl,
		Users:      s.users,
		ClusterID:  s.node.ClusterID(), MemberID: s.node.ID(),
		Watch: v3rpc.NewWatchServer(v3rpc.WatchConfig{
			Hub: s.node.Hub(), ClusterID: s.node.ClusterID(), MemberID: s.node.ID(), Term: s.node.Term, View: s.node.View,
			ProgressInterval: s.cfg.WatchProgressNotifyInterval,
			MaxFragmentBytes: maxRequest + 512<<10,
			Logger:           s.log,
		}),
		Services: s.cfg.Services,
		ProbeKey: s.cfg.SoughtKey,
		Version:  EtcdVersion, StorageVersion: storageVersion,
		MaxMessageBytes:      maxRequest + 512<<10,
		MaxConcurrentStreams: s.cfg.MaxConcurrentStreams,
		KeepaliveMinTime:     cmp.Or(s.cfg.KeepaliveMinTime, 1),
		KeepaliveInterval:    cmp.Or(s.cfg.KeepaliveInterval, math.MaxInt64),
		KeepaliveTimeout:     cmp.Or(s.cfg.KeepaliveTimeout, math.MaxInt64),
		Room:                 s.node.Room,
		Passwords:            s.passwords,
		ElectionTimeout:      s.cfg.ElectionTimeout,
		WarnAfter:            s.cfg.WarningUnaryRequestDuration,
		LatencyHistogram:     s.cfg.Metrics == "extensive",
		Registerer:           registry,
		Logger:               s.log,
	}
}

func (s *Server) startBackground() {
	// These dial options apply to the SDK clients that the background tasks create.
	ctx := dialopt.With(s.ctx, grpcbudget.ReplyMeter{}.DialOptions()...)
	for _, run := range s.cfg.Background {
		serving := make(chan struct{})
		s.mounted = append(s.mounted, serving)
		local := s.InProcess()
		local.serving = sync.OnceFunc(func() { close(serving) })
		s.wg.Go(func() {
			defer local.Serving()
			if err := run(ctx, local); err != nil && s.ctx.Err() == nil {
				s.fail(err)
			}
		})
	}
}

// failUnlessClosing stops the server if serving ended with an error before Close.
func (s *Server) failUnlessClosing(what string, err error) {
	if err != nil && s.ctx.Err() == nil {
		s.fail(fmt.Errorf("serving %s to clients: %w", what, err))
	}
}

func (s *Server) fail(err error) {
	s.failOnce.Do(func() {
		s.err = err
		close(s.failed)
	})
}

// watchNode stops the server if the node fails.
func (s *Server) watchNode() {
	select {
	case <-s.node.Done():
		if err := s.node.Err(); err != nil {
			s.fail(err)
		}
	case <-s.ctx.Done():
	}
}

func (s *Server) announceReady() {
	if err := s.node.WaitReady(s.ctx); err != nil {
		return
	}
	timeout := time.NewTimer(mountTimeout)
	defer timeout.Stop()
	for _, serving := range s.mounted {
		if s.node.IsLearner() {
			break // mounted components cannot read the store while this member is a learner
		}
		select {
		case <-serving:
		case <-timeout.C:
			timeout.Reset(0)
		case <-s.ctx.Done():
			return
		}
	}
	select {
	case <-s.clientsServed:
	case <-s.ctx.Done():
		return
	}
	s.router.Partial(false)
	s.log.Debug("mounted HTTP routes", "patterns", strings.Join(s.Routes(), ","))
	s.log.Info("ready to serve client requests")
	close(s.ready)
}

// mountTimeout bounds how long the member waits for mounted components, such as DNS, before it
// reports that it is ready. Clients of the etcd API do not need those components, so they should
// not be kept waiting.
const mountTimeout = 10 * time.Second

// InProcess returns a handle that reaches the member's services without a network.
func (s *Server) InProcess() InProcess {
	return InProcess{queue: s.mux.grpc, router: s.router, forCaller: s.rpc.ForCaller, ready: s.node.WaitReady, serving: func() {}, hub: s.node.Hub(), rpc: s.rpc, insight: &s.insight}
}

// ClientURLs returns the client listen URLs, with port 0 replaced by the assigned port.
func (s *Server) ClientURLs() []string { return s.cfg.ListenClientURLs }

// MetricsURLs returns the metrics listen URLs, with port 0 replaced by the assigned port.
func (s *Server) MetricsURLs() []string { return s.cfg.ListenMetricsURLs }

// Routes returns the HTTP patterns mounted on the client port.
func (s *Server) Routes() []string { return s.router.Patterns() }

// Ready returns a channel that is closed once the member serves clients.
func (s *Server) Ready() <-chan struct{} { return s.ready }

// Alive returns nil once the member has shown that it is responsive. It does not need a quorum.
func (s *Server) Alive(ctx context.Context) error { return s.node.Alive(ctx) }

// Failed returns a channel that is closed when the member fails. Err then returns the cause.
func (s *Server) Failed() <-chan struct{} { return s.failed }

// Err returns the error that stopped the member, or nil until the Failed channel is closed.
func (s *Server) Err() error {
	select {
	case <-s.failed:
		return s.err
	default:
		return nil
	}
}

// drainTime is how long calls in progress may run during shutdown before they are cancelled.
const drainTime = 400 * time.Millisecond

// Close transfers leadership, lets calls in progress finish within ctx, and releases all resources.
// It may be called more than once.
func (s *Server) Close(ctx context.Context) error {
	s.closeOnce.Do(func() {
		s.log.Info("closing the member", "name", s.cfg.Name)
		for _, stop := range s.cfg.BeforeClose {
			stop()
		}
		// Stop the mounted components and refuse new connections first, because both use the
		// services that are stopped below.
		s.cancel()
		s.mux.close()
		drain, done := context.WithTimeout(ctx, drainTime)
		defer done()
		s.rpc.Shutdown(drain)
		s.closeHTTP(drain)
		s.closeInternalConns()
		s.closeTraces(ctx)
		<-s.loginsSaved // the node holds the lock on the data directory
		s.closeErr = s.node.Close(ctx)
		s.wg.Wait()
		s.log.Info("closed the member", "name", s.cfg.Name)
	})
	return s.closeErr
}

// closeTraces flushes the remaining traces in the background.
func (s *Server) closeTraces(ctx context.Context) {
	if s.traces != nil {
		s.wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, drainTime)
			defer cancel()
			s.traces.Close(ctx)
		})
	}
}

func (s *Server) closeHTTP(ctx context.Context) {
	for _, srv := range s.http {
		if err := srv.Shutdown(ctx); err != nil {
			srv.Close()
		}
	}
	if s.gateway != nil {
		s.gateway.Wait()
	}
}

// abortOpen undoes a failed Open in reverse order.
func (s *Server) abortOpen(ctx context.Context) {
	s.cancel()
	s.closeInternalConns()
	if s.rpc != nil {
		s.rpc.Shutdown(ctx)
	}
	s.closeTraces(ctx)
	if s.node != nil {
		if err := s.node.Close(ctx); err != nil {
			s.log.Warn("cannot close the member", "error", err)
		}
	}
	if s.startup != nil {
		s.mux.close()
		drain, done := context.WithTimeout(context.WithoutCancel(ctx), drainTime)
		defer done()
		s.closeHTTP(drain)
	}
	if s.listeners != nil {
		s.listeners.close()
	}
	s.wg.Wait()
}
