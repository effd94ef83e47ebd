package member

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/api/v3json"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/discovery/httpapi"
	"github.com/musterhq/muster/dnsserver"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/hub"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/registry/sweep"
	recipeapi "github.com/musterhq/muster/recipes/httpapi"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// mountRegistry sets up the registry's HTTP API and its Follow stream. It returns the catalog so
// that the DNS server can use it too.
func mountRegistry(cfg *server.Config, zone string, probe catalog.ProbeScope, presence *presenceServer) *lazyCatalog {
	index := &lazyCatalog{since: time.Now(), synced: make(chan struct{}), changed: make(chan struct{}, 1)}
	log, metrics := cfg.Logger, cfg.Registry
	followers := hub.New()
	cfg.Services = append(cfg.Services, followers.Register)
	cfg.Background = append(cfg.Background, func(ctx context.Context, local server.InProcess) (err error) {
		part := access.Part{Name: "registry", Reads: linkstate.Reserved}
		client, err := openLocalClient(ctx, local, part, withMemberURLs(local))
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, client.Close()) }()
		links := newLinkMetrics(ctx, client, index)
		if err := metrics.Register(links); err != nil {
			return err
		}
		defer metrics.Unregister(links)
		if err := metrics.Register(followers); err != nil {
			return err
		}
		defer metrics.Unregister(followers)
		api := httpapi.New(httpapi.Config{
			Source: index, Client: client, Naming: registry.Naming{Zone: zone}, Logger: log,
			Permit: readAuthorizer(local), Stand: local.Stand, Await: index.await,
			Owed: undelivered(local, followers), MaxStale: cache.DefaultMaxAge, Hold: presence.holdRequest,
		})
		if err := errors.Join(api.Include(recipeapi.OpenAPI()), api.Include(v3json.OpenAPI())); err != nil {
			return err
		}
		if err := api.Mount(acceptReadOnlyTokens(local.Handle)); err != nil {
			return err
		}
		onChange := func(ch catalog.Change) {
			followers.Changed(ch)
			api.Changed(ch)
			chanutil.Signal(index.changed)
		}
		settings := catalog.Config{Client: client, Logger: log, OnChange: onChange, Probe: probe, NoStaleStart: true}
		return index.follow(ctx, local, followers, settings)
	})
	return index
}

// withMemberURLs answers a client's MemberList calls with the URLs that this member knows. The catalog
// needs them to decide which addresses it may probe, and the API lets a component read only keys.
func withMemberURLs(local server.InProcess) grpc.DialOption {
	return grpc.WithChainUnaryInterceptor(func(ctx context.Context, method string, request, reply any,
		conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption,
	) error {
		list, ok := reply.(*pb.MemberListResponse)
		if !ok {
			return invoke(ctx, method, request, reply, conn, options...)
		}
		for _, m := range local.Insight().Node().View().Members {
			list.Members = append(list.Members, &pb.Member{ID: m.ID, PeerURLs: m.PeerURLs, ClientURLs: m.ClientURLs})
		}
		return nil
	})
}

// acceptReadOnlyTokens wraps a function that mounts routes, so that their GET requests accept
// read-only tokens. The console can then show the services while there is no quorum.
func acceptReadOnlyTokens(handle func(string, http.Handler) error) func(string, http.Handler) error {
	return func(pattern string, h http.Handler) error {
		if route, ok := h.(httpx.Route); ok {
			route.Outage = httpx.ReadOnlyTokens
			h = route
		}
		return handle(pattern, h)
	}
}

// suspectConfig returns the policy for leases that expire in large numbers. The leases are kept
// alive if more than 15% of the registrations would expire at once, and those are either on three
// hosts, or number at least 20 and have two leases.
func suspectConfig(keep time.Duration) node.SuspectConfig {
	return node.SuspectConfig{
		Below: registry.Leased(), Mark: registry.SuspectMark, Keep: keep,
		Share: 0.15, Least: 20, Owners: 2, Hosts: 3,
		HostOf: func(key, value []byte) string {
			_, ref, _ := registry.ParseKey(string(key))
			in, _ := registry.DecodeInstance(ref, value) // an invalid record has no node
			return in.KnownNode()
		},
		// A backup lists the hosts that have left since it was made.
		Departed: sweep.MustExpire,
	}
}

// readAuthorizer returns a function that checks whether the caller may read a key prefix. It is for
// requests that are answered from the in-memory catalog.
func readAuthorizer(local server.InProcess) func(context.Context, string) error {
	return func(ctx context.Context, prefix string) error {
		err := local.MayRead(ctx, prefix)
		switch {
		case errors.Is(err, access.ErrUnauthenticated):
			return sdk.ErrUnauthenticated
		case err != nil:
			return sdk.ErrPermissionDenied
		}
		return nil
	}
}

// A lazyCatalog wraps a catalog that is opened only after the ports are bound.
type lazyCatalog struct {
	atomic.Pointer[catalog.Catalog]
	since   time.Time
	synced  chan struct{}
	outage  *pulse.Outage                    // set before synced is closed, if the member started without a quorum
	changed chan struct{}                    // wakes the sessionReaper
	dns     atomic.Pointer[dnsserver.Server] // nil while DNS is not served
}

// follow keeps the catalog up to date and serves it to followers until ctx is done. It first waits
// for the member to be readable. Reading before that would fail for lack of a leader, and the retry
// backoff would then delay the first sync.
func (i *lazyCatalog) follow(ctx context.Context, local server.InProcess, followers *hub.Hub, cfg catalog.Config) error {
	current, err := local.WaitReadable(ctx)
	if err != nil {
		<-ctx.Done()
		return nil //nolint:nilerr // the member is stopping and logs the cause
	}
	if !current.IsZero() {
		i.outage = &pulse.Outage{Current: current, Wait: local.WaitReady}
	}
	pulse.Of(cfg.Client.Conn()).SetOutage(i.outage)
	services, err := catalog.Open(ctx, cfg)
	if err != nil {
		return err
	}
	services.FollowLinks()
	i.Store(services)
	if _, err := services.WaitSynced(ctx); err == nil {
		close(i.synced)
	}
	if awaitCurrent(ctx, services) {
		local.Serving()
		followers.Run(ctx, services, hub.Local(local.Streams()))
	}
	<-ctx.Done()
	return services.Close()
}

// awaitCurrent waits until the catalog is current, and so for the end of an outage. It returns false
// if ctx ends first.
func awaitCurrent(ctx context.Context, services *catalog.Catalog) bool {
	if services.Await(ctx, 0) != nil {
		return false
	}
	// A snapshot is published a moment before it counts as current.
	backoff := retry.Backoff{First: time.Millisecond, Max: time.Second}
	for services.Staleness() > 0 {
		if !backoff.Wait(ctx) {
			return false
		}
	}
	return true
}

// WaitSynced blocks until the catalog has loaded the services.
func (i *lazyCatalog) WaitSynced(ctx context.Context) error {
	select {
	case <-i.synced:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (i *lazyCatalog) Snapshot() *catalog.Snapshot {
	if c := i.Load(); c != nil {
		return c.Snapshot()
	}
	return nil
}

func (i *lazyCatalog) Staleness() time.Duration {
	if c := i.Load(); c != nil {
		return c.Staleness()
	}
	return time.Since(i.since)
}

// await blocks until the catalog has reached revision rev.
func (i *lazyCatalog) await(ctx context.Context, rev int64) error {
	if err := i.WaitSynced(ctx); err != nil {
		return err
	}
	return i.Load().Await(ctx, rev)
}
