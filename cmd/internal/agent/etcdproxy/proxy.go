package etcdproxy

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/time/rate"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/cmd/internal/agent/authcache"
	"github.com/musterhq/muster/cmd/internal/agent/inspectproxy"
	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/base/logbudget"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/limit/budget/grpcbudget"
	"github.com/musterhq/muster/internal/limit/fairshare"
	"github.com/musterhq/muster/sdk"
)

// Config configures a Proxy. Client, Callers, MaxRequestBytes and Logger are required.
type Config struct {
	// Client connects to the cluster. Its own credentials are used only to read the Prefixes.
	Client *sdk.Client
	// Node, if set, is the default node of the instances that programs on this host register.
	Node string
	// NodeAddr returns their default address, or "". Only [Proxy.ServeSocket] needs it.
	NodeAddr func() string
	// Prefixes are cached locally to serve serializable reads.
	Prefixes []string
	// Dir is where the cached keys and permissions are saved. If it is empty, they are kept only in
	// memory.
	Dir string
	// MaxStale is how long the cache serves reads while the cluster is unreachable.
	MaxStale time.Duration
	// AdvertiseURL, if set, replaces the client URLs in member lists.
	AdvertiseURL string
	// ListSelf makes member lists give all of etcd's clients the URL that they have dialed, and not
	// only those clients that could not use the members. AdvertiseURL takes precedence.
	ListSelf        bool
	MaxRequestBytes int
	// Hosts and Origins are the host names and browser origins that HTTP requests may have, as in
	// access.RouterConfig.
	Hosts, Origins []string
	Logger         *slog.Logger
	Metrics        *prometheus.Registry
	// Budget, if set, bounds the memory used for clients' requests and replies. The Client field
	// should then be opened with relaylimit.DialOptions.
	Budget *budget.Budget
	// Callers handles logins, and decides who may read the cached prefixes.
	Callers *authcache.Callers
	// Inspect, if set, serves the members' /v1/inspect routes.
	Inspect *inspectproxy.Proxy
}

// Proxy is an etcd endpoint. See the package comment.
type Proxy struct {
	cfg      Config
	cluster  grpc.ClientConnInterface
	binding  *binding.Binding
	shapes   map[string]access.Shape // by full method name
	grpc     *grpc.Server
	receiver grpcbudget.Receiver
	health   *health.Server
	web      *web
	watches  watchHub
	dropped  *droppedWatches
	renewals renewalHub
	local    *local // nil without prefixes

	writing, receiving *fairshare.Gate // concurrency limits of writeWithBudget
	probing            *fairshare.Gate // see hasLargeBacklog
	creating           *fairshare.Gate // limits concurrent calls of openFeed
	opening            *fairshare.Gate // limits concurrent calls of renewAlone
	sizing             *fairshare.Gate // per-account limit of invokeWithBudget

	forwarded, answered, refused prometheus.Counter

	refusalLog *rate.Limiter

	ctx  context.Context // canceled by Close
	stop context.CancelFunc
	wg   sync.WaitGroup
}

var errStopping = status.Error(codes.Unavailable, "muster: the agent is stopping")

// Open starts a proxy without waiting for the cluster. It runs until Close, even if ctx is
// canceled.
func Open(ctx context.Context, cfg Config) (_ *Proxy, err error) {
	if cfg.Metrics == nil {
		cfg.Metrics = prometheus.NewRegistry()
	}
	ctx, stop := context.WithCancel(context.WithoutCancel(ctx))
	p := &Proxy{
		cfg: cfg, cluster: cfg.Client.Relay(), shapes: map[string]access.Shape{}, ctx: ctx, stop: stop,
		refusalLog: logbudget.New(),
	}
	p.watches.feeds, p.renewals.groups = map[topic][]*feed{}, map[groupKey]*renewalGroup{}
	p.watches.budget, p.writing, p.receiving = cfg.Budget, fairshare.NewGate(maxConcurrentWrites), fairshare.NewGate(maxConcurrentReceives)
	p.probing, p.creating, p.opening = fairshare.NewGate(maxConcurrentProbes), fairshare.NewGate(maxConcurrentCreates), fairshare.NewGate(maxOpeningUpstreams)
	p.watches.owned = map[string]int{}
	p.sizing = fairshare.NewUserGate(maxConcurrentSizings)
	p.binding, p.dropped = binding.Of(cfg.Client.Conn()), newDroppedWatches()
	for _, m := range access.Methods() {
		p.shapes["/"+m.Service+"/"+m.Name] = m.Shape
	}
	p.grpc = grpc.NewServer(
		grpc.ForceServerCodecV2(codec{}), grpc.UnknownServiceHandler(p.handle),
		grpc.MaxRecvMsgSize(cfg.MaxRequestBytes), grpc.MaxHeaderListSize(64<<10), grpc.MaxConcurrentStreams(maxStreams),
		// Use worker goroutines, so that calls do not each have to grow a new stack. Use static
		// flow-control windows, so that gRPC sends no pings to estimate the window size.
		grpc.NumStreamWorkers(64), grpc.StaticStreamWindowSize(64<<10), grpc.StaticConnWindowSize(1<<20),
		grpc.ReadBufferSize(4<<10), grpc.WriteBufferSize(16<<10), grpc.WaitForHandlers(true), grpcbudget.ServerPool(),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second, PermitWithoutStream: true}),
	)
	p.health = health.NewServer()
	p.receiver = grpcbudget.Receiver{Budget: cfg.Budget, Codec: codec{}, MaxBytes: cfg.MaxRequestBytes, Account: p.account, Exhausted: errExhausted, Relayed: fromGateway}
	p.receiver.Waitlist, p.watches.waitlist = grpcbudget.NewWaitlist(waitingRequests), grpcbudget.NewWaitlist(waitingFeeds)
	if len(cfg.Prefixes) > 0 {
		p.local, err = openLocal(ctx, p)
	}
	if err == nil {
		p.registerMetrics()
		p.web, err = openWeb(p) //nolint:contextcheck // it has ctx through p
	}
	if err != nil {
		p.Close()
		return nil, err
	}
	return p, nil
}

// Close ends watches and keep-alive streams at once, and gives other calls two seconds to finish.
func (p *Proxy) Close() {
	p.stop()
	defer time.AfterFunc(2*time.Second, p.grpc.Stop).Stop()
	p.grpc.GracefulStop()
	if p.web != nil {
		p.web.close()
	}
	p.wg.Wait()
	if p.local != nil {
		p.local.close()
	}
}

// Status describes the state of a Proxy.
type Status struct {
	Watchers       int          `json:"watchers"`
	ClusterWatches int          `json:"cluster_watches"`
	Copies         []CopyStatus `json:"copies,omitempty"`
	// SaveError is set if the last attempt to save the cached accounts failed.
	SaveError string `json:"save_error,omitempty"`
}

// CopyStatus describes the local cache of one prefix. Revision is 0 until the prefix has been read.
type CopyStatus struct {
	Prefix     string  `json:"prefix"`
	Keys       int     `json:"keys"`
	Revision   int64   `json:"revision"`
	AgeSeconds float64 `json:"age_seconds"`
	// Forbidden means that the agent's user may not read the prefix.
	Forbidden bool `json:"forbidden,omitempty"`
	// Obsolete means that the keys were cached before the cluster was restored or replaced.
	Obsolete bool `json:"obsolete,omitempty"`
	// Error is the reason why the cache cannot be updated from the cluster.
	Error string `json:"error,omitempty"`
	// SaveError is the error from reading or writing the cache file.
	SaveError string `json:"save_error,omitempty"`
}

// Status returns the current status.
func (p *Proxy) Status() Status {
	s := Status{Watchers: int(p.watches.watchers.Load()), ClusterWatches: int(p.watches.open.Load())}
	if p.local != nil {
		for _, c := range p.local.copies {
			v := c.view.Load()
			s.Copies = append(s.Copies, CopyStatus{
				Prefix: c.prefix, Keys: v.keys.Len(), Revision: v.rev, AgeSeconds: p.local.age(c).Seconds(),
				Forbidden: c.forbidden.Load(), Obsolete: c.isObsolete(v), Error: errorText(c.feed.Err()), SaveError: errorText(c.feed.FileError()),
			})
		}
		s.SaveError = errorText(p.local.accounts.SaveErr())
	}
	return s
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

func (p *Proxy) registerMetrics() {
	const prefix = "muster_agent_etcd_"
	in := promauto.With(p.cfg.Metrics)
	gauge := func(name, help string, labels prometheus.Labels, value func() float64) {
		in.NewGaugeFunc(prometheus.GaugeOpts{Name: prefix + name, Help: help, ConstLabels: labels}, value)
	}
	p.forwarded = in.NewCounter(prometheus.CounterOpts{Name: prefix + "forwarded_calls_total", Help: "Unary calls forwarded to the cluster."})
	p.answered = in.NewCounter(prometheus.CounterOpts{Name: prefix + "local_reads_total", Help: "Reads answered from the local cache."})
	p.refused = in.NewCounter(prometheus.CounterOpts{Name: prefix + "refused_watches_total", Help: "Watches and waiting calls that a limit of the agent refused."})
	gauge("watchers", "Open client watches on the etcd endpoint.", nil, func() float64 { return float64(p.watches.watchers.Load()) })
	gauge("cluster_watches", "Open watches from the etcd endpoint to the cluster, which serve the clients' watches.", nil, func() float64 { return float64(p.watches.open.Load()) })
	gauge("cluster_keepalive_streams", "Open keep-alive streams from the etcd endpoint to the cluster.", nil, func() float64 { return float64(p.renewals.open.Load()) })
	if p.local != nil {
		for _, c := range p.local.copies {
			gauge("copy_age_seconds", "Age of the cached data for each of --etcd-prefixes; 0 while the cluster is reachable.", prometheus.Labels{"prefix": c.prefix},
				func() float64 { return p.local.age(c).Seconds() })
		}
	}
}
