package httpx

import "net/http"

// Access determines which callers reach a handler while authentication is enabled.
type Access uint8

const (
	// Undeclared is the zero value. A route must declare another access level, or it cannot be
	// mounted.
	Undeclared Access = iota
	// Public routes ignore credentials.
	Public
	// Delegated routes accept a request unless its credentials are invalid. Their handlers make
	// further calls on behalf of the caller, and each of those calls is authorized separately.
	Delegated
	// User routes require an authenticated user.
	User
	// Admin routes require the root role.
	Admin
)

// Outage determines which credentials a route accepts in a GET request, besides those that all
// routes accept. It lets users diagnose a cluster that has no quorum, and so cannot record a login.
type Outage uint8

const (
	// NeedsQuorum routes accept no further credentials.
	NeedsQuorum Outage = iota
	// ReadOnlyTokens routes accept the tokens that a member issues without a quorum.
	ReadOnlyTokens
	// LastKnownUsers routes accept those tokens too. If the member cannot catch up quickly, they
	// check all credentials against the users that the member last knew.
	LastKnownUsers
)

// Values for [Route.Body].
const (
	// SmallBody is a body limit that is enough for a few settings.
	SmallBody = 64 << 10
	// MessageBody allows a body as large as the JSON encoding of the largest gRPC message that the
	// server accepts.
	MessageBody = -1
)

// A Route is a handler together with rules for its requests. The router of a member or an agent
// applies the rules before it calls the handler. Other multiplexers treat a Route as a plain
// handler.
type Route struct {
	http.Handler
	Access Access
	// Outage may be set only if GET requests for the route change nothing.
	Outage Outage
	// Body is the maximum size of a request body in bytes, or the special value MessageBody.
	Body int64
	// Writes marks a route that modifies data. While the member is overloaded, the router rejects
	// all requests to such a route except GET and HEAD.
	Writes bool
	// Large marks a route with large responses. A GET request for it waits for a concurrency slot
	// before the handler runs.
	Large bool
	// OwnTurns gives the route its own concurrency slots. By default it shares slots with the
	// routes whose paths have the same first two segments.
	OwnTurns bool
	// Fallback marks a handler for unknown paths. If another route serves the path for other
	// methods, the router responds with 405 instead of calling this handler.
	Fallback bool
}
