package agent

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"

	"github.com/musterhq/muster/cmd/internal/agent/authcache"
	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/api/v3json"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/discovery/httpapi"
	"github.com/musterhq/muster/internal/base/socket"
	"github.com/musterhq/muster/internal/protocol/presence"
	"github.com/musterhq/muster/internal/registry"
	recipeapi "github.com/musterhq/muster/recipes/httpapi"
	"github.com/musterhq/muster/registrar/source"
	"github.com/musterhq/muster/sdk"
)

// httpPart serves the registry's HTTP API with the handler that members use.
type httpPart struct{ listen []string }

func (p *httpPart) declare(s *schema) {
	s.flags.StringSliceVar(&p.listen, "http-listen", nil, "addresses on which to serve the HTTP API for services, recipes and metrics: a loopback host:port or unix:PATH")
}

func (p *httpPart) validate(*settings) error { return checkLocal("http-listen", p.listen...) }

func (p *httpPart) start(ctx context.Context, a *agent) error {
	if len(p.listen) == 0 && a.socket == nil {
		return nil
	}
	services, err := a.catalog(ctx)
	if err != nil {
		return err
	}
	a.router = a.newRouter()
	api := httpapi.New(httpapi.Config{
		Source: services, Client: registryClient{a.callers.Client, a.client, services},
		Naming: registry.Naming{Zone: a.cfg.zone}, Logger: a.log,
		Permit: a.mayLookUp, Await: services.Await, MaxStale: a.cfg.maxStale, Node: a.cfg.node,
		IsLocalAddr:   a.isLocalAddr,
		HasLocalRoles: func(ctx context.Context) bool { return authcache.CallerOf(ctx).IsLocal() },

		Hold: func(request context.Context, h presence.Holder) error { return a.relayPresence(ctx, request, h) },
	})
	for _, document := range a.otherRoutes() {
		if err := api.Include(document); err != nil {
			return err
		}
	}
	a.onChange(api.Changed)
	for _, address := range p.listen {
		l, err := a.listen("http-listen", address)
		if err != nil {
			return err
		}
		a.serveHTTP(ctx, a.guardLending(endWatchingListener{l}), a.withoutLending())
	}
	return api.Mount(a.router.Mount)
}

// isLocalAddr reports whether an IP address or host name is this host's. It resolves no names, so a
// name counts if its first label is that of the host name, or the node's name.
func (a *agent) isLocalAddr(addr string) bool {
	local := localAddresses(a.registrar)
	if ip := net.ParseIP(addr); ip != nil {
		return ip.IsLoopback() || local[ip.String()]
	}
	host, _ := os.Hostname() // empty on failure
	host, _, _ = strings.Cut(host, ".")
	label, _, _ := strings.Cut(addr, ".")
	return local[addr] || strings.EqualFold(label, host) || strings.EqualFold(label, a.cfg.node)
}

// endWatchingListener records how each connection ends, which tells a program's death from a reset.
type endWatchingListener struct{ net.Listener }

func (l endWatchingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return socket.WatchEnd(c), nil
}

// otherRoutes returns the OpenAPI documents of the other parts. Keys are served by the etcd endpoint,
// or else by the members.
func (a *agent) otherRoutes() [][]byte {
	documents := [][]byte{recipeapi.OpenAPI()}
	keys := httpURLs(a.client.Endpoints(), a.cfg.access.TLS || a.cfg.access.CA+a.cfg.access.Cert != "")
	for _, p := range a.cfg.parts {
		if services, ok := p.(*serviceAPIPart); ok && services.on {
			documents = append(documents, source.DescribeAPI())
		}
		if etcd, ok := p.(*etcdPart); ok {
			keys = append(httpURLs(etcd.listen, etcd.tls.Used()), keys...)
		}
	}
	return append(documents, v3json.OpenAPI(keys...))
}

// httpURLs returns the URLs of those addresses that are not Unix sockets.
func httpURLs(addresses []string, secure bool) (urls []string) {
	for _, address := range addresses {
		switch {
		case strings.Contains(address, "unix:"):
		case strings.Contains(address, "://"):
			urls = append(urls, address)
		case secure:
			urls = append(urls, "https://"+address)
		default:
			urls = append(urls, "http://"+address)
		}
	}
	return urls
}

// relayPresence passes a program's request for presence on to a member, with the caller's
// credentials, until the program leaves or the agent's context ends.
func (a *agent) relayPresence(ctx, request context.Context, h presence.Holder) error {
	h.Conn = access.NetConn(request)
	relaying, cancel := context.WithCancel(context.WithoutCancel(request))
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	return presence.Relay(relaying, a.callers.Client.Conn(), h)
}

// mayLookUp authorizes each response and event that is served from the cache.
func (a *agent) mayLookUp(ctx context.Context, prefix string) error {
	if err := a.cache.usable(); errors.Is(err, errTooOld) {
		return fmt.Errorf("%w: the cluster has been unreachable for more than --max-stale (%v)", err, a.cfg.maxStale)
	}
	return a.callers.MayRead(ctx, prefix)
}

// registryClient sends requests to the cluster on behalf of the HTTP request's caller. The HTTP API
// also makes reads of its own, to fetch revisions that the cache lacks. Those reads use the agent's
// own user, and the API filters their results by each caller's permissions.
type registryClient struct {
	*sdk.Client
	own      *sdk.Client
	services *catalog.Catalog
}

func (c registryClient) Get(ctx context.Context, key string, opts ...sdk.Option) (sdk.GetResult, error) {
	switch {
	case authcache.CallerOf(ctx) != nil:
		return c.Client.Get(ctx, key, opts...)
	case c.services.Staleness() > 0 && c.services.Snapshot() != nil:
		return sdk.GetResult{}, noHistoryError{}
	}
	return c.own.Get(ctx, key, opts...)
}

// History returns the history ID that the agent's own client knows. That client makes the reads
// that are not on behalf of a caller.
func (c registryClient) History() string { return c.own.History() }

// noHistoryError reports that an old revision cannot be read during an outage. It matches the
// compaction error, so that a resumed stream begins with a new snapshot instead of failing.
type noHistoryError struct{}

func (noHistoryError) Error() string {
	return "the agent's cache does not have the requested revision, and the cluster is unreachable"
}

func (noHistoryError) Is(target error) bool { return target == sdk.ErrCompacted }
