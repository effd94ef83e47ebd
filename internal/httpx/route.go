package httpx

import "net/http"

// Access determines which callers reach a handler while authentication is enabled.
type Access uint8

const (
	// Undeclared routes cannot be mounted.
	Undeclared Access = iota
	// Public routes ignore credentials.
	Public
	// Delegated routes reject only invalid credentials. Their handlers act through further calls
	// with the caller's identity, and those calls are authorized individually.
	Delegated
	// User routes require an authenticated user.
	User
	// Admin routes require the root role.
	Admin
)

// Values for [Route.Body].
const (
	// SmallBody is a body limit that is enough for a few settings.
	SmallBody = 64 << 10
	// MessageBody selects the server's size limit for a gRPC message, encoded as JSON.
	MessageBody = -1
)

// A Route is a handler with the rules that the router of a member or an agent applies before it
// calls the handler. Other multiplexers treat it as a plain handler.
type Route struct {
	http.Handler
	Access Access
	// Body is the largest request body in bytes, or MessageBody.
	Body int64
	// Writes marks a route that modifies data. While the member is overloaded, the router rejects
	// its requests, except for GET and HEAD.
	Writes bool
	// Large makes a GET wait for a concurrency slot before the handler runs.
	Large bool
	// OwnTurns gives the route its own concurrency slots. By default it shares slots with the
	// routes whose paths have the same first two segments.
	OwnTurns bool
	// Fallback marks a handler for unknown paths. If another route serves the path for other
	// methods, the router responds with 405 instead of calling this handler.
	Fallback bool
}
