package etcdproxy

import (
	"context"
	"log/slog"
	"math"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus/promhttp"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/version"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/cmd/internal/agent/inspectproxy"
	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/api/v3json"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/limit/budget/grpcbudget"
	electiongw "github.com/musterhq/muster/recipes/rpc/v3electionpb/gw"
	lockgw "github.com/musterhq/muster/recipes/rpc/v3lockpb/gw"
)

// web is the HTTP side of the endpoint. It translates JSON requests into calls to the proxy's own
// gRPC server.
type web struct {
	server  *http.Server
	router  *access.Router
	conn    *grpc.ClientConn
	gateway *v3json.Gateway
}

type clientKey struct{}

// unadmittedKey is the metadata key with which the gateway marks a request that lacks only a local
// role.
const unadmittedKey = "muster-unadmitted"

// monitoringPaths are the routes of [Proxy.Monitoring], which need no credentials.
var monitoringPaths = []string{"/version", "/health", "/metrics"}

func openWeb(p *Proxy) (*web, error) {
	inside := p.newHandoff(access.Part{Name: "gateway"})
	p.wg.Go(func() { _ = p.grpc.Serve(inside) })
	conn, err := grpc.NewClient("passthrough:///gateway", append(grpcbudget.ReplyMeter{Converts: true}.DialOptions(),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			ours, theirs := net.Pipe()
			return ours, inside.put(ctx, theirs)
		}))...)
	if err != nil {
		return nil, err
	}
	router := access.NewRouter(access.RouterConfig{
		Authorizer: access.New(nil), Hosts: p.cfg.Hosts, Origins: p.cfg.Origins, Message: int64(p.cfg.MaxRequestBytes), Identify: p.identify,
		Budget: p.cfg.Budget,
	})
	g, err := v3json.New(v3json.Config{
		Conn: conn, MaxMessageBytes: router.MaxJSONBytes(), Services: []v3json.Service{lockgw.RegisterLockHandler, electiongw.RegisterElectionHandler},
	})
	if err != nil {
		conn.Close()
		return nil, err
	}
	g.Register(router)
	for _, path := range monitoringPaths {
		router.Handle(path, p.Monitoring())
	}
	if p.cfg.Inspect != nil {
		router.Handle("GET "+inspectproxy.Path, httpx.Route{Handler: p.cfg.Inspect, Access: httpx.Delegated})
	}
	router.Handle("/v2/keys/", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "the agent does not serve etcd's v2 API: connect to a member", http.StatusNotImplemented)
	}))
	return &web{conn: conn, gateway: g, router: router, server: &http.Server{
		ReadHeaderTimeout: handshakeTimeout, IdleTimeout: 5 * time.Minute, MaxHeaderBytes: access.MaxHeaderBytes, ConnState: access.TrackHeaders,
		WriteTimeout: budget.StallTime, ErrorLog: slog.NewLogLogger(p.cfg.Logger.Handler(), slog.LevelWarn),
		BaseContext: func(net.Listener) context.Context { return p.ctx },
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, clientKey{}, c.RemoteAddr())
		},
		Handler: http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			from := q.Context().Value(clientKey{}).(clientAddr)
			if from.tls != nil {
				// The router checks the Host header only for requests without TLS.
				q.TLS = new(from.tls.ConnectionState())
			}
			if p.admitHTTP(w, q, from) {
				p.web.serve(w, q, from)
			}
		}),
	}}, router.Err()
}

// serve answers a request that has been admitted.
func (w *web) serve(out http.ResponseWriter, q *http.Request, from clientAddr) {
	if strings.HasSuffix(q.URL.Path, "/member/list") {
		q.Header.Set("Grpc-Metadata-"+endpointKey, from.requestedURL(q))
	}
	w.router.ServeHTTP(out, q)
}

// identify exchanges a request's basic authentication for a token. If the login fails, the request
// continues with a token that members reject. Requests for /v1/inspect keep their password, because
// they must work while there is no quorum to issue a token.
func (p *Proxy) identify(q *http.Request) context.Context {
	if c := httpx.CredentialsOf(q); c.Basic && !strings.HasPrefix(q.URL.Path, inspectproxy.Path) {
		q.Header.Set("Authorization", tokenFromLogin(p.authenticate(q.Context(), caller{}, &pb.AuthenticateRequest{Name: c.Name, Password: c.Password})))
	}
	q.Header.Del("Grpc-Metadata-" + unadmittedKey)
	if p.cfg.Callers.RequestQualifies(q) && !hasTokenHeader(q) {
		if token := p.cfg.Callers.LocalToken(); token != "" {
			q.Header.Set("Authorization", token)
		} else {
			q.Header.Set("Grpc-Metadata-"+unadmittedKey, "1")
		}
	}
	token := httpx.CredentialsOf(q).Token
	// Record the user, so that the request's memory is charged to that user's budget account.
	return access.With(q.Context(), access.Caller{User: p.userOf(caller{token: token})})
}

// hasTokenHeader reports whether q passes a token to the JSON gateway as gRPC metadata.
func hasTokenHeader(q *http.Request) bool {
	return q.Header.Get("Grpc-Metadata-Token")+q.Header.Get("Grpc-Metadata-Authorization") != ""
}

func (w *web) close() {
	w.server.Close()
	w.conn.Close()
	w.gateway.Wait()
}

// Monitoring returns a handler for /version, /metrics and /health. The endpoint is healthy while it
// can reach a quorum.
func (p *Proxy) Monitoring() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(p.cfg.Metrics, promhttp.HandlerOpts{}))
	mux.HandleFunc("GET /version", func(w http.ResponseWriter, _ *http.Request) {
		minor := version.Cluster(version.Version) + ".0"
		httpx.WriteJSON(w, http.StatusOK, version.Versions{Server: version.Version, Cluster: minor, Storage: minor})
	})
	mux.HandleFunc("GET /health", func(w http.ResponseWriter, q *http.Request) {
		if _, err := p.ping(q.Context()); err != nil {
			httpx.WriteJSON(w, http.StatusServiceUnavailable, map[string]string{"health": "false", "reason": status.Convert(err).Message()})
			return
		}
		httpx.WriteJSON(w, http.StatusOK, map[string]string{"health": "true", "reason": ""})
	})
	return mux
}
