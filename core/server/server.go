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

// What this release says it is on etcd's wire: clients parse it as a plain
// version and switch features by it.
const (
	EtcdVersion    = "3.7.3"
	clusterVersion = "3.7.0"
	storageVersion = "3.7.0"
)

// budgetBytes is the memory for large answers and requests. With the garbage collector's headroom
// and the cost of connections, it fits into the 256 MiB that docs/operate/sizing.md plans.
const budgetBytes = 60 << 20

// Server is one running member with its listeners.
type Server struct {
	cfg       Config
	log       *slog.Logger
	node      Node
	users     *authn.Users
	passwords *authn.Guard
	basic     *authn.Basic
	listeners *listeners
	ids       identities
	machine   *machineName
	door      *access.Door
	budget    *budget.Budget // shared by all listeners
	router    *access.Router
	mux       *portMux
	doorman   *doorman // who answers until clients are let in
	rpc       *v3rpc.Server
	inner     []*grpc.ClientConn // of what is mounted beside rpc and reaches it in process
	insight   Insight
	followers v2http.Followers
	gateway   *v3json.Gateway // nil: there is none
	traces    *ops.Traces     // nil: none are made
	http      []*http.Server
	mounted   []<-chan struct{} // closed once what Config.Background started serves

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup // everything this package started

	open      chan struct{} // closed once clients are let in
	ready     chan struct{} // closed with the line that says so
	failed    chan struct{} // closed with err set
	failOnce  sync.Once
	err       error
	closeOnce sync.Once
	closeErr  error
}

// Open starts a member: it returns once everything is bound, recovered and
// being served. Whether the cluster has a leader yet is another matter: the
// line "ready to serve client requests" says when.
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
	if err := cfg.checkFounding(); err != nil {
		if !cfg.AllowInsecure || !errors.Is(err, errAnybody) {
			return nil, err
		}
		cfg.Logger.Warn("founding a cluster that lets anybody in", "remedy", "--client-cert-auth or --initial-root-password-file")
	}
	if !cfg.FoundsNow() {
		for _, err := range cfg.doubts() {
			cfg.Logger.Warn("a new cluster would be refused with these settings; this one goes on", "reason-and-remedy", strings.ReplaceAll(err.Error(), "\n", "; "))
		}
	}
	for _, w := range cfg.plainAfterAll() {
		cfg.Logger.Warn(w)
	}
	s := &Server{cfg: cfg, log: cfg.Logger, machine: newMachineName(), open: make(chan struct{}), ready: make(chan struct{}), failed: make(chan struct{})}
	s.ctx, s.cancel = context.WithCancel(context.WithoutCancel(ctx))
	defer func() {
		if err != nil {
			s.abandon(ctx)
		}
	}()

	// Ports first: what is taken is found out before a file is touched.
	if s.listeners, err = bind(ctx, &s.cfg); err != nil {
		return nil, err
	}
	s.cfg.ListenClientURLs = bound(s.cfg.ListenClientURLs, s.listeners.client)
	s.cfg.ListenClientHTTPURLs = bound(s.cfg.ListenClientHTTPURLs, s.listeners.http)
	s.cfg.ListenPeerURLs = bound(s.cfg.ListenPeerURLs, s.listeners.peer)
	s.cfg.ListenMetricsURLs = bound(s.cfg.ListenMetricsURLs, s.listeners.metrics)
	s.cfg.fill()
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
		return nil, fmt.Errorf("register the metrics of the memory budget: %w", err)
	}

	s.answerWhileStarting(registry, instruments)

	// Who is who: told of logins by the member's machine, and asked only once that is there.
	if s.users, err = s.newUsers(); err != nil {
		return nil, err
	}

	// The member: locks the data directory, reads the checkpoint, replays the log.
	nc, err := nodeConfig(&s.cfg, s.listeners.peer, instruments)
	if err != nil {
		return nil, err
	}
	securePeers(&nc, &s.cfg, s.ids.peer)
	if err := s.cfg.joins(&nc); err != nil {
		return nil, err
	}
	nc.WaitsFor = s.doorman.WaitsFor
	s.insight.attach(s, &nc, instruments)
	timeFollowers(&nc.Metrics, &s.followers)
	if err := s.cfg.placeLog(); err != nil {
		return nil, err
	}
	if err := s.cfg.forceNewCluster(ctx); err != nil {
		return nil, err
	}
	nc.Machine.LoggedIn = func(l machine.Login) { s.users.Learn(l.Auth, l.User, l.Digest, time.Unix(0, l.Time)) }
	if s.node, err = s.cfg.OpenNode(ctx, nc); err != nil {
		return nil, err
	}

	// What clients and operators talk to.
	s.passwords = authn.NewGuard(s.cfg.BcryptCost, s.log)
	s.basic = authn.NewBasic(s.users, s.passwords)
	s.door = access.New(s.users)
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

	password, err := s.foundingPassword()
	if err != nil {
		return nil, err
	}

	if err := s.startCompaction(registry); err != nil {
		return nil, err
	}

	// From here on it is served.
	s.wg.Go(func() { s.check("gRPC", s.rpc.Serve(s.mux.grpc)) })
	if password == "" {
		s.letClientsIn("")
	} else {
		s.wg.Go(func() { s.letClientsIn(password) })
	}
	s.serveMetrics(operators)
	s.startBackground()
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

// longestRequest is what the bounds for messages go by. They are settled at the start for good; what a request may
// be is the cluster's to say at any time.
func (s *Server) longestRequest() int {
	return max(int(s.cfg.MaxRequestBytes), int(s.node.View().Settings.MaxRequestBytes))
}

func (s *Server) rpcConfig(registry *prometheus.Registry) v3rpc.Config {
	longest := s.longestRequest()
	var traces trace.TracerProvider
	if s.traces != nil {
		traces = s.traces.Provider()
	}
	return v3rpc.Config{
		Traces:    traces,
		Node:      s.node,
		Journal:   &s.insight.Journal,
		Budget:    s.budget,
		Door:      s.door,
		Users:     s.users,
		ClusterID: s.node.ClusterID(), MemberID: s.node.ID(),
		Watch: v3rpc.NewWatchServer(v3rpc.WatchConfig{
			Hub: s.node.Hub(), ClusterID: s.node.ClusterID(), MemberID: s.node.ID(), Term: s.node.Term, View: s.node.View,
			ProgressInterval: s.cfg.WatchProgressNotifyInterval,
			MaxFragmentBytes: longest + 512<<10,
			Logger:           s.log,
		}),
		Services: s.cfg.Services,
		Sought:   s.cfg.SoughtKey,
		Version:  EtcdVersion, StorageVersion: storageVersion,
		MaxMessageBytes:      longest + 512<<10,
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
	ctx := dialopt.With(s.ctx, grpcbudget.ReplyMeter{}.DialOptions()...) // for the SDK clients that they open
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

// check ends the server if serving ended for another reason than Close.
func (s *Server) check(what string, err error) {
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

// watchNode ends the server when the member has stopped by itself.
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
	patience := time.NewTimer(mountedPatience)
	defer patience.Stop()
	for _, serving := range s.mounted {
		if s.node.IsLearner() {
			break // they read what a learner doesn't serve, and begin when it votes
		}
		select {
		case <-serving:
		case <-patience.C:
			patience.Reset(0)
		case <-s.ctx.Done():
			return
		}
	}
	select {
	case <-s.open:
	case <-s.ctx.Done():
		return
	}
	s.router.Partial(false)
	s.log.Debug("mounted HTTP routes", "patterns", strings.Join(s.Routes(), ","))
	s.log.Info("ready to serve client requests")
	close(s.ready)
}

// mountedPatience is how long the member waits for what is mounted beside it before
// it says that it is ready: clients of etcd's services have no use for DNS.
const mountedPatience = 10 * time.Second

// InProcess reaches the member's services without a network.
func (s *Server) InProcess() InProcess {
	return InProcess{queue: s.mux.grpc, router: s.router, forCaller: s.rpc.ForCaller, ready: s.node.WaitReady, serving: func() {}, hub: s.node.Hub(), rpc: s.rpc, insight: &s.insight}
}

// ClientURLs are where clients are served, with the ports that were chosen for 0.
func (s *Server) ClientURLs() []string { return s.cfg.ListenClientURLs }

// MetricsURLs likewise.
func (s *Server) MetricsURLs() []string { return s.cfg.ListenMetricsURLs }

// Routes are the HTTP patterns that clients are served.
func (s *Server) Routes() []string { return s.router.Patterns() }

// Ready is closed once the member serves its clients.
func (s *Server) Ready() <-chan struct{} { return s.ready }

// Alive returns nil once the member has shown that it doesn't hang, with a quorum or without.
func (s *Server) Alive(ctx context.Context) error { return s.node.Alive(ctx) }

// Failed is closed when the member can't go on; Err says why.
func (s *Server) Failed() <-chan struct{} { return s.failed }

// Err is why the member stopped by itself. It is nil until Failed is closed.
func (s *Server) Err() error {
	select {
	case <-s.failed:
		return s.err
	default:
		return nil
	}
}

// drainTime is what calls under way get before they are broken off.
const drainTime = 400 * time.Millisecond

// Close hands leadership over, lets calls under way finish within ctx and
// releases everything. It may be called again.
func (s *Server) Close(ctx context.Context) error {
	s.closeOnce.Do(func() {
		s.log.Info("closing the member", "name", s.cfg.Name)
		for _, stop := range s.cfg.BeforeClose {
			stop()
		}
		// No new callers; what runs beside the services goes before them.
		s.cancel()
		s.mux.close()
		drain, done := context.WithTimeout(ctx, drainTime)
		defer done()
		s.rpc.Shutdown(drain)
		s.closeHTTP(drain)
		s.closeInner()
		s.closeTraces(ctx)
		s.closeErr = s.node.Close(ctx)
		s.wg.Wait()
		s.log.Info("closed the member", "name", s.cfg.Name)
	})
	return s.closeErr
}

// closeTraces sends the last of them while the member closes.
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

// abandon undoes a half-finished Open, latest first.
func (s *Server) abandon(ctx context.Context) {
	s.cancel()
	s.closeInner()
	if s.rpc != nil {
		s.rpc.Shutdown(ctx)
	}
	s.closeTraces(ctx)
	if s.node != nil {
		if err := s.node.Close(ctx); err != nil {
			s.log.Warn("closing the member", "error", err)
		}
	}
	if s.doorman != nil {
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
