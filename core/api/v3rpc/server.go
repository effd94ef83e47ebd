package v3rpc

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/internal/budget"
	"github.com/musterhq/muster/internal/budget/grpcbudget"
)

// Config says what a Server serves and within which bounds. Node and Users are
// needed; the rest has defaults.
type Config struct {
	Node Node
	// ClusterID and MemberID go into every reply's header.
	ClusterID, MemberID uint64
	// Watch is the watch service, see NewWatchServer; without it watches are
	// refused by name.
	Watch pb.WatchServer
	// Services are registered beside etcd's own. Their methods must be in the
	// access table.
	Services []func(grpc.ServiceRegistrar)
	// Sought is a key that isn't there. Who looks for it is remembered: see Server.Seekers.
	Sought string
	// Journal is the one that Node keeps. The server adds the clients' addresses. Nil: there is none.
	Journal *journal.Journal
	// Users recognises callers; it is told of logins by the machine that Node has.
	Users *authn.Users
	// Door lets them in. Default: by Users.
	Door *access.Door
	// Passwords hashes and compares them. Default: with login.DefaultCost.
	Passwords *authn.Guard

	// Version is etcd's version as Maintenance.Status tells it. Default 3.7.3.
	Version string
	// StorageVersion likewise. Default 3.7.0.
	StorageVersion string

	// MaxMessageBytes is where a message is cut off unread: a good way beyond the
	// cluster's limit for requests, so that one that is too large gets etcd's
	// error rather than grpc's. Default 2 MiB.
	MaxMessageBytes      int
	MaxConcurrentStreams uint32 // per connection, default 65536
	// Room tells how many more writes the member takes on, out of how many. Nil: any number.
	Room func() (free, of int)
	// Budget bounds the memory that calls hold. Default: one of 64 MiB for this server alone.
	Budget *budget.Budget
	// ElectionTimeout sets how soon streams that insist on a leader end. Default 1 s.
	ElectionTimeout time.Duration
	// WarnAfter is how long a unary call may take before it is logged.
	// Default 300 ms; negative: never.
	WarnAfter time.Duration
	// Keepalive rules for clients, as etcd's --grpc-keepalive-* flags.
	// Defaults 5 s, 2 h, 20 s.
	KeepaliveMinTime, KeepaliveInterval, KeepaliveTimeout time.Duration

	// LatencyHistogram adds grpc_server_handling_seconds, a histogram for
	// every method (etcd's --metrics=extensive).
	LatencyHistogram bool
	Registerer       prometheus.Registerer // nil: the metrics are kept but not registered
	Logger           *slog.Logger          // nil: no logs
	// Traces makes spans of clients' calls. Nil: there are none, and they cost nothing.
	Traces trace.TracerProvider
	// Rand is what lease ids are drawn from. Default crypto/rand.
	Rand io.Reader
}

const (
	// DefaultMaxMessageBytes is etcd's; DefaultMaxConcurrentStreams is what etcd
	// leaves unbounded.
	DefaultMaxMessageBytes      = 2 << 20
	DefaultMaxConcurrentStreams = 1 << 16
)

func (c *Config) defaults() error {
	if c.Node == nil || c.Users == nil {
		return errors.New("rpc: Config.Node or Users is missing")
	}
	def := func(v *time.Duration, d time.Duration) {
		if *v == 0 {
			*v = d
		}
	}
	def(&c.ElectionTimeout, time.Second)
	def(&c.WarnAfter, 300*time.Millisecond)
	def(&c.KeepaliveMinTime, 5*time.Second)
	def(&c.KeepaliveInterval, 2*time.Hour)
	def(&c.KeepaliveTimeout, 20*time.Second)
	if c.Version == "" {
		c.Version = "3.7.3"
	}
	if c.StorageVersion == "" {
		c.StorageVersion = "3.7.0"
	}
	if c.MaxMessageBytes == 0 {
		c.MaxMessageBytes = DefaultMaxMessageBytes
	}
	if c.MaxConcurrentStreams == 0 {
		c.MaxConcurrentStreams = DefaultMaxConcurrentStreams
	}
	if c.Room == nil {
		c.Room = func() (int, int) { return math.MaxInt, math.MaxInt }
	}
	if c.Budget == nil {
		c.Budget = budget.New(defaultBudget)
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.Rand == nil {
		c.Rand = rand.Reader
	}
	if c.Passwords == nil {
		c.Passwords = authn.NewGuard(0, c.Logger)
	}
	if c.Door == nil {
		c.Door = access.New(c.Users)
	}
	if c.Watch == nil {
		c.Watch = noWatch{}
	}
	return nil
}

// Server is the gRPC half of the client port.
type Server struct {
	grpc   *grpc.Server
	health *health.Server
	guard  *guard
	limits *limits
	intake int64 // how many requests of one connection are read at a time

	seekers seekers
	stop    context.CancelFunc
	wg      sync.WaitGroup
}

// NewServer registers every service. It serves nothing until Serve.
func NewServer(cfg Config) (*Server, error) {
	if err := cfg.defaults(); err != nil {
		return nil, err
	}
	m, err := newMetrics(cfg.Registerer, cfg.LatencyHistogram)
	if err != nil {
		return nil, fmt.Errorf("rpc: metrics: %w", err)
	}
	g := &guard{
		node: cfg.Node, door: cfg.Door, carrier: newCarrier(),
		metrics: m, log: cfg.Logger, warn: cfg.WarnAfter, methods: map[string]*method{},
		traces: newTraces(cfg.Traces),
	}
	for _, row := range access.Methods() {
		r := m.resolve(row)
		g.methods[r.full] = r
	}

	g.entry = newAdmission(cfg.Room, g.methods)
	l := newLimits(cfg, g)
	s := &Server{grpc: grpc.NewServer(options(cfg, g, l)...), health: health.NewServer(), guard: g, limits: l}
	s.intake = max(4, intakeBytes/int64(cfg.MaxMessageBytes))
	s.seekers.key = cfg.Sought
	if err := s.register(cfg, g); err != nil {
		s.grpc.Stop()
		return nil, err
	}
	ctx, stop := context.WithCancel(context.Background())
	s.stop = stop
	s.wg.Go(func() { g.watchLeader(ctx, cfg.ElectionTimeout) })
	return s, nil
}

// The transport's tuning, each measured on its own and all together (−37 % to
// −41 % CPU a call against grpc-go's defaults, measured when they were chosen).
const (
	// streamWorkers keep their grown stacks from call to call. Long streams
	// occupy workers; beyond them grpc starts a goroutine a call.
	streamWorkers = 1024
	// writeBuffer is shared (grpc-go does so by default): a connection has one only while it is writing,
	// or stalled.
	writeBuffer = 64 << 10
	// window is how much of a call may come before anybody reads it: a message that is larger takes a round trip
	// more. Both windows are static: estimating the bandwidth costs a ping a round trip.
	window     = 64 << 10
	connWindow = 1 << 20
	// headerList is what the headers of a call may come to in bytes. The largest that clients send is a token.
	headerList = 64 << 10
)

func options(cfg Config, g *guard, l *limits) []grpc.ServerOption {
	opts := []grpc.ServerOption{
		grpc.ForceServerCodecV2(newCodec()),
		grpc.InTapHandle(g.entry.tap),
		grpc.UnaryInterceptor(g.unary),
		grpc.ChainUnaryInterceptor(l.unary),
		grpc.StreamInterceptor(l.stream),
		grpc.ChainStreamInterceptor(l.admitted),
		grpc.MaxRecvMsgSize(cfg.MaxMessageBytes),
		grpc.MaxSendMsgSize(math.MaxInt32),
		grpc.MaxHeaderListSize(headerList),
		grpc.MaxConcurrentStreams(cfg.MaxConcurrentStreams),
		grpc.NumStreamWorkers(streamWorkers),
		grpcbudget.ServerPool(),
		grpc.WriteBufferSize(writeBuffer),
		grpc.ReadBufferSize(0), // grpc would keep one for each connection; see socket.Buffered
		grpc.InitialWindowSize(window),
		grpc.InitialConnWindowSize(connWindow),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: cfg.KeepaliveMinTime}),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: cfg.KeepaliveInterval, Timeout: cfg.KeepaliveTimeout}),
		grpc.WaitForHandlers(true),
	}
	if g.traces != nil {
		opts = append(opts, g.traces.options(cfg.Traces)...)
	}
	return opts
}

func (s *Server) register(cfg Config, g *guard) error {
	who := &member{
		node: cfg.Node,
		id:   newIdentity(cfg.ClusterID, cfg.MemberID),

		journal: cfg.Journal, carrier: g.carrier, entry: g.entry,
	}
	if w, ok := cfg.Watch.(*WatchServer); ok {
		w.guard = g
	}
	limited := limitedRegistrar{s.grpc, s.limits}
	into := receiving{limited}
	if err := (&kvServer{member: who, limits: s.limits, seekers: &s.seekers}).register(g, limited); err != nil {
		return err
	}
	(&leaseServer{
		member: who, limits: s.limits, nextID: leaseIDs(cfg.Rand),
		asking: budget.NewTurns(renewalsOfAccount), checking: budget.NewTurns(1),
	}).register(into)
	pb.RegisterWatchServer(into, cfg.Watch)
	pb.RegisterClusterServer(into, &clusterServer{member: who})
	pb.RegisterMaintenanceServer(into, &maintenanceServer{
		member: who, limits: s.limits, version: cfg.Version, storageVersion: cfg.StorageVersion, log: cfg.Logger,
	})
	pb.RegisterAuthServer(into, &authServer{member: who, users: cfg.Users, passwords: cfg.Passwords, log: cfg.Logger, remote: g.carrier.remote})
	if err := registerQuotas(into, who, cfg.Registerer); err != nil {
		return err
	}
	healthpb.RegisterHealthServer(into, s.health)
	for _, add := range cfg.Services {
		add(into)
	}
	for service, info := range s.grpc.GetServiceInfo() {
		for _, m := range info.Methods {
			if _, err := g.method("/" + service + "/" + m.Name); err != nil {
				return err
			}
		}
	}
	return nil
}

// leaseIDs draws positive ids.
func leaseIDs(r io.Reader) func() int64 {
	return func() int64 {
		var b [8]byte
		// A source of randomness that fails leaves nothing to go on with;
		// crypto/rand's never does.
		if _, err := io.ReadFull(r, b[:]); err != nil {
			panic(fmt.Sprintf("rpc: no randomness for a lease id: %v", err))
		}
		return int64(binary.BigEndian.Uint64(b[:]) &^ (1 << 63))
	}
}

// Serve answers on lis until Stop. It may be called for several listeners.
func (s *Server) Serve(lis net.Listener) error {
	if err := s.grpc.Serve(grpcbudget.Listener{Listener: allowing{clients{lis, s.intake}, s.limits}}); err != nil && !errors.Is(err, grpc.ErrServerStopped) {
		return err
	}
	return nil
}

// Shutdown stops taking calls, lets those under way finish until ctx ends and
// then breaks them off. Streams are ended at once: most would never finish.
func (s *Server) Shutdown(ctx context.Context) {
	s.health.Shutdown()
	s.guard.streams.close(rpctypes.ErrGRPCStopped)
	done := make(chan struct{})
	s.wg.Go(func() {
		s.grpc.GracefulStop()
		close(done)
	})
	select {
	case <-done:
	case <-ctx.Done():
		s.grpc.Stop()
		<-done
	}
	s.stop()
	s.wg.Wait()
}

// noWatch stands in for the watch service.
type noWatch struct{ pb.UnimplementedWatchServer }

func (noWatch) Watch(pb.Watch_WatchServer) error { return unsupported("Watch") }
