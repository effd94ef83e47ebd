package v3rpc

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"strings"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/watch"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/protocol/relayed"
)

// disconnectDelay lets a refused client read the refusal before its connection is closed.
const disconnectDelay = time.Second

// clientOf identifies the client of a call that may not have been authenticated yet. It does not
// block: a user whom this member does not know yet counts as anonymous.
func (l *limits) clientOf(ctx context.Context, vital bool) budget.Client {
	c := budget.Client{Conn: l.guard.carrier.remote(ctx), Vital: vital}
	c.Host, c.Program = hostOf(c.Conn), programOf(ctx)
	if o, remote := originOf(ctx); !remote {
		c.Prepaid = requestAllowance
	} else if c.Host == c.Conn { // the clients of a Unix socket have no addresses
		c.Conn = fmt.Sprintf("%p", o.Conn)
	}
	if relayed.Is(ctx) {
		conn, _ := relayed.Client(ctx)
		c.Route, c.Conn = relayed.Key, c.Conn+" "+conn
	}

	ended, cancel := context.WithCancel(ctx)
	cancel()
	if entered, err := l.guard.authorizeFor(ended, access.Keys); err == nil {
		c.User = enroll.ShownUser(access.From(entered).User)
	}
	return c
}

// programOf returns the user agent of a call's client, which may be behind an agent.
func programOf(ctx context.Context) string {
	if relayed.Is(ctx) {
		_, program := relayed.Client(ctx)
		return program
	}
	return cmp.Or(metadata.ValueFromIncomingContext(ctx, "user-agent")...)
}

func hostOf(address string) string {
	if host, _, err := net.SplitHostPort(address); err == nil {
		return host
	}
	return address
}

// disconnectIfUseless closes the connection of a refused call if it only takes memory. Otherwise one
// program's connections would keep all other clients of its host from connecting. An agent's connection
// serves other clients too.
func (l *limits) disconnectIfUseless(o origin, c budget.Client) {
	if o.Conn == nil || c.Route == relayed.Key || !l.budget.ShouldDisconnect(c) || o.leaving.Swap(true) {
		return
	}
	time.AfterFunc(disconnectDelay, func() {
		if l.budget.ShouldDisconnect(c) {
			_ = o.Conn.Close() // the client may have closed it
		}
		o.leaving.Store(false)
	})
}

// HoldRequest counts the memory of an HTTP request to the given route until release is called. It
// fails if the member is close to its memory limit, and the client has many such requests open.
// Each kind of request is counted apart, so that a client's long polls do not block its writes.
func (s *Server) HoldRequest(q *http.Request, route string) (release func(), err error) {
	path, query := q.URL.Path, q.URL.RawQuery
	if strings.HasPrefix(path, "/v3") { // the gateway is one route
		route = path
	}
	probe := isProbe(path)
	if strings.Contains(query, "wait=") || strings.Contains(query, "index=") {
		route, probe = route+"?", false
	}
	if strings.Contains(q.Header.Get("Accept"), "event-stream") {
		route, probe = route+" stream", false
	}
	c := budget.Client{
		User: enroll.ShownUser(access.From(q.Context()).User), Host: hostOf(q.RemoteAddr), Program: q.UserAgent(),
		Route: q.Method + route, Conn: cmp.Or(path, "/"), Vital: isProbe(path) || isRenewal(path), Probe: probe,
	}
	tab := s.limits.others.Open(budget.NewAllowance(0), func() string { return budget.Unbounded }).For(c)
	if tab.Take(requestCharge + len(path) + len(query)) {
		return tab.Close, nil
	}
	if s.guard.metrics.refused.count(watch.ErrNoRoom) {
		s.guard.logRefusedWatch(c.User, c.Host, c.Program, watch.ErrNoRoom)
	}
	if probe {
		return nil, waitError{budget.ErrNoMemory}
	}
	return nil, waitError{watch.ErrNoRoom}
}

// isProbe reports whether a request for the given path examines the member. A refused health check
// would get the member restarted, which moves its overload to the others.
func isProbe(path string) bool {
	switch first, _, _ := strings.Cut(strings.TrimPrefix(path, "/"), "/"); first {
	case "health", "livez", "readyz", "metrics", "version":
		return true
	}
	switch path {
	case "/v1/inspect/problems", "/v1/inspect/overview", "/v1/inspect/whoami", "/v1/inspect/top":
		return true // for doctor and its remedies
	}
	return false
}

// isRenewal reports whether a request for the given path renews a lease.
func isRenewal(path string) bool {
	return strings.HasSuffix(path, "/keepalive") || strings.HasSuffix(path, "/renew") ||
		strings.HasPrefix(path, "/v1/session/renew/")
}
