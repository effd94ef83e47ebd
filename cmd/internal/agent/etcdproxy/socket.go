package etcdproxy

import (
	"errors"
	"net"
	"net/http"
	"slices"
	"strings"

	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/cmd/internal/agent/inspectproxy"
	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/client/localnode"
	relaymark "github.com/musterhq/muster/internal/protocol/relayed"
	"github.com/musterhq/muster/internal/registry"
)

// On the agent's socket, each call needs a grant for the Unix user that has opened the connection.
// A call without credentials then acts as that user.

// ErrSocketClosed is the refusal of every user while authentication is disabled.
var ErrSocketClosed = errors.New("the agent's socket is closed, because the cluster has authentication " +
	"disabled: run 'muster ctl auth enable'")

// serviceHeader names the service that an HTTP client wants to register, for the refusal.
const serviceHeader = "Muster-Service"

// etcdPaths holds the prefixes of the HTTP routes that the proxy serves on the socket.
var etcdPaths = []string{"/v2/", "/v3", "/version", "/health", inspectproxy.Path}

// ServeSocket returns a function that starts to serve gRPC on a listener from unixuser.Listen. The
// caller must serve the HTTP connections, which requests yields, with [Proxy.SocketHandler].
func (p *Proxy) ServeSocket(l net.Listener) (serve func(), requests net.Listener) {
	web := p.newHandoff(l.Addr())
	return func() { p.accept(l, Port{Plain: true}, web) }, web
}

// SocketHandler returns the handler for the socket's HTTP requests. It passes those that are not
// for etcd's API to api. Its server must use access.ConnContext.
func (p *Proxy) SocketHandler(api http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		from := access.NetConn(q.Context()).RemoteAddr().(clientAddr)
		token, err := p.cfg.Callers.UnixToken(from.user) //nolint:contextcheck // calls share a lookup
		if err != nil {
			httpx.WriteJSON(w, http.StatusForbidden, httpx.ErrorBody{Error: describeRefusal(err, q)})
			return
		}
		if !p.admitHTTP(w, q, from) {
			return
		}

		// Without a token, the request would get the default user or the local roles of another listener.
		if given := httpx.CredentialsOf(q); given.Token == "" {
			if !p.cfg.Callers.RequestQualifies(q) {
				token = noToken
				q.Header.Del("Sec-WebSocket-Protocol") // which could name an empty token
			}
			q.Header.Set("Authorization", token)
		}

		ctx := access.ConnContext(q.Context(), from.conn) // which tells how the connection ends
		if !slices.ContainsFunc(etcdPaths, func(prefix string) bool { return strings.HasPrefix(q.URL.Path, prefix) }) {
			api.ServeHTTP(w, q.WithContext(metadata.AppendToOutgoingContext(ctx, relaymark.NeedsLoginKey, "1")))
			return
		}
		ctx, cancel := p.streamContext(ctx) // no server closes a WebSocket
		defer cancel(nil)
		p.web.serve(w, q.WithContext(ctx), from)
	})
}

// describeRefusal returns the text for an error of UnixToken.
func describeRefusal(err error, q *http.Request) string {
	refusal := localnode.RefusalOf(err)
	if refusal == nil {
		return strings.TrimPrefix(status.Convert(err).Message(), "muster: ")
	}
	if _, _, invalid := registry.ParseService(q.Header.Get(serviceHeader)); invalid == nil {
		refusal.Service = q.Header.Get(serviceHeader)
	}
	return refusal.Error()
}
