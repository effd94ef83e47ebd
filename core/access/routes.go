package access

import (
	"cmp"
	"net/http"
	"strings"

	"github.com/musterhq/muster/internal/base/httpx"
)

// Route holds the rules that a [Router] applies before it calls a handler. A Route whose Handler is
// set carries its own rules, and can be mounted at any pattern.
type Route struct {
	http.Handler
	// Path is the path prefix to which an entry of [Routes] applies. Routes with the same Path
	// share their concurrency slots.
	Path   string
	Access Access
	// Body is the maximum size of a request body in bytes, or one of the constants [Message] and
	// [Stream].
	Body int64
	// AnyHost makes the route accept any host name. Monitors and load balancers often send a name
	// that the server does not know.
	AnyHost bool
	// Writes marks a route whose methods other than GET and HEAD may write. Like Put and Txn, such
	// requests are rejected immediately while the member is overloaded.
	Writes bool
	// Cost determines when requests wait for a concurrency slot.
	Cost Cost
	// Outage says which further credentials the route accepts in a GET request.
	Outage httpx.Outage
}

const (
	// Message is a special value for Route.Body. It limits the body to the maximum size of a gRPC
	// message.
	Message = httpx.MessageBody
	// Stream is a special value for Route.Body. It allows a body of any size, so the handler must
	// limit the size of each message.
	Stream = -2
)

// Routes returns the rules for etcd's HTTP API, which the core serves. All other routes declare
// their rules when they are mounted.
func Routes() []Route {
	const form = httpx.SmallBody
	return []Route{
		{Path: "/version", Access: Public, AnyHost: true, Cost: Varied},
		{Path: "/health", Access: Public, AnyHost: true, Cost: Varied},
		{Path: "/livez", Access: Public, AnyHost: true, Cost: Varied},
		{Path: "/readyz", Access: Public, AnyHost: true, Cost: Varied},
		{Path: "/metrics", Access: Public, AnyHost: true},
		{Path: "/debug/pprof", Access: Admin, Body: form, Cost: Varied},
		// The body limit allows for form encoding, which can triple the size of the largest v3
		// value.
		{Path: "/v2/keys", Access: Mounted, Body: 8 << 20, Writes: true, Cost: Varied},
		{Path: "/v2/members", Access: Mounted, Body: form, Cost: Varied},
		{Path: "/v2/machines", Access: Mounted, Cost: Varied},
		{Path: "/v2/stats", Access: User, Cost: Varied},
		{Path: "/v2/auth", Access: Mounted, Body: form, Cost: Varied},

		{Path: "/debug/vars", Access: Admin},
		{Path: "/v3", Access: Mounted, Body: Message, Cost: Varied},
		{Path: "/v3/watch", Access: Mounted, Body: Stream, Cost: Varied},
		{Path: "/v3/lease/keepalive", Access: Mounted, Body: Stream, Cost: Varied},
		{Path: "/v3/auth/authenticate", Access: Public, Body: form, Cost: Varied},
		// These are older aliases of /v3. Their requests are routed again, and the limits of /v3
		// apply then.
		{Path: "/v3alpha", Access: Public, Body: Stream, Cost: Alias},
		{Path: "/v3beta", Access: Public, Body: Stream, Cost: Alias},
	}
}

// routeFor returns the access rules that the handler h declares. If h declares none, it returns the
// rules of etcd's API for the given path. If neither exists, it returns a route whose Access is
// Closed.
func routeFor(path string, h http.Handler) (route Route) {
	switch declared := h.(type) {
	case Route:
		declared.Path = cmp.Or(declared.Path, path)
		return declared
	case httpx.Route:
		route = Route{Handler: declared.Handler, Path: path, Access: declaredAccess[declared.Access], Body: declared.Body, Writes: declared.Writes, Outage: declared.Outage}
		if !declared.Large {
			route.Cost = Varied
		}
		if segments := strings.Split(path, "/"); !declared.OwnTurns && len(segments) > 3 {
			route.Path = strings.Join(segments[:3], "/")
		}
		return route
	}
	for _, row := range Routes() {
		if (path == row.Path || strings.HasPrefix(path, row.Path+"/")) && len(row.Path) > len(route.Path) {
			route = row
		}
	}
	route.Handler = h
	return route
}

var declaredAccess = map[httpx.Access]Access{httpx.Public: Public, httpx.Delegated: Mounted, httpx.User: User, httpx.Admin: Admin}
