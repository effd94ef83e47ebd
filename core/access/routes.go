package access

import (
	"cmp"
	"net/http"
	"strings"

	"github.com/musterhq/muster/internal/httpx"
)

// Route holds the rules that a [Router] applies before it calls a handler. A Route with a Handler
// is a declaration, which can be mounted at any pattern.
type Route struct {
	http.Handler
	// Path, in a row of [Routes], is the root of the paths that the row covers. Routes with the same
	// Path share their turns in the budget.
	Path   string
	Access Access
	// Body is how many bytes a request may bring along, or Message, or Stream.
	Body int64
	// AnyHost lets requests in whatever name they are for: monitors and load balancers know the member by names of their own.
	AnyHost bool
	// Writes tells that requests other than GET may write: they are refused at
	// once while the member has no room, as Put and Txn are.
	Writes bool
	// Cost says when its requests wait for a turn in the budget.
	Cost Cost
}

const (
	// Message is a Route's Body where requests are as long as gRPC's may be.
	Message = httpx.MessageBody
	// Stream is that of a route whose requests may go on for as long as their connections. Its handler bounds the
	// messages in them.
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
		{Path: "/v2/keys", Access: Mounted, Body: 8 << 20, Writes: true, Cost: Varied}, // values as large as v3's, three times as long in a form
		{Path: "/v2/members", Access: Mounted, Body: form, Cost: Varied},
		{Path: "/v2/machines", Access: Mounted, Cost: Varied},
		{Path: "/v2/stats", Access: User, Cost: Varied},
		{Path: "/v2/auth", Access: Mounted, Body: form, Cost: Varied},

		{Path: "/debug/vars", Access: Admin},
		{Path: "/v3", Access: Mounted, Body: Message, Cost: Varied},
		{Path: "/v3/watch", Access: Mounted, Body: Stream, Cost: Varied},
		{Path: "/v3/lease/keepalive", Access: Mounted, Body: Stream, Cost: Varied},
		{Path: "/v3/auth/authenticate", Access: Public, Body: form, Cost: Varied},
		// Older names for /v3, which lead there and are bounded there.
		{Path: "/v3alpha", Access: Public, Body: Stream, Cost: Alias},
		{Path: "/v3beta", Access: Public, Body: Stream, Cost: Alias},
	}
}

// routeFor returns the rules for a handler at path: those that it declares, or else those of etcd's
// API. Their Access is Closed if there are none.
func routeFor(path string, h http.Handler) (route Route) {
	switch declared := h.(type) {
	case Route:
		declared.Path = cmp.Or(declared.Path, path)
		return declared
	case httpx.Route:
		route = Route{Handler: declared.Handler, Path: path, Access: declaredAccess[declared.Access], Body: declared.Body, Writes: declared.Writes}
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
