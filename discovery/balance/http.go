package balance

import (
	"errors"
	"net"
	"net/http"
	"reflect"
	"slices"
	"time"
)

// tries is how many instances a request is sent to at most.
const tries = 3

// Transport sends requests for http://web.svc.muster.internal/ to an instance of the service, and all others to base. That is
// http.DefaultTransport if nil, and may be wrapped, as tracing libraries do. The host is sent as it stands in the URL; for https it is what
// certificates have to be for.
func (b *Balancer) Transport(base http.RoundTripper) http.RoundTripper {
	if base == nil {
		base = http.DefaultTransport
	}
	t := &transport{b: b, base: base}
	t.copies.of = within(reflect.ValueOf(base), maxWrappers)
	if _, ok := base.(*http.Transport); !ok && t.copies.of != nil {
		t.wrapped = true
		accept(t.copies.of)
	}
	return t
}

// maxWrappers is how many transports may be around each other.
const maxWrappers = 10

type transport struct {
	b       *Balancer
	base    http.RoundTripper
	copies  copies
	wrapped bool // base sends by copies.of
}

// RoundTrip is http.RoundTripper's.
func (t *transport) RoundTrip(r *http.Request) (*http.Response, error) {
	of, ok := fromHost(r.URL.Hostname(), r.URL.Scheme, t.b.cfg.Zone)
	if !ok || r.URL.Port() != "" {
		return t.base.RoundTrip(r)
	}
	target := t.b.target(of, false)
	var tried []*endpoint
	for {
		e, err := target.next(r.Context(), func(e *endpoint) bool { return !slices.Contains(tried, e) })
		if err != nil {
			if r.Body != nil {
				_ = r.Body.Close()
			}
			return nil, err
		}
		tried = append(tried, e)
		answer, err := t.send(target, e, r)
		if err == nil || len(tried) == min(tries, target.size()) || !again(r, err) {
			return answer, err
		}
		if r.GetBody != nil {
			body, failed := r.GetBody()
			if failed != nil {
				return nil, err
			}
			r = r.Clone(r.Context())
			r.Body = body
		}
	}
}

func (t *transport) send(target *target, e *endpoint, r *http.Request) (*http.Response, error) {
	name := r.URL.Hostname()
	r = r.Clone(r.Context())
	if r.Host == "" {
		r.Host = r.URL.Host
	}
	r.URL.Host = e.addr
	e.begin()
	began := time.Now()
	by := t.base
	if r.URL.Scheme == "https" {
		by, r = t.secured(r, name)
	}
	r, dialed := target.watchDial(e, r)
	answer, err := by.RoundTrip(r)
	dialed(err)
	failed := err != nil && r.Context().Err() == nil
	if err == nil {
		switch answer.StatusCode {
		case http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
			failed = true
		}
	}
	target.ended(e, began, failed)
	return answer, t.hidden(err)
}

// CloseIdleConnections is what http.Client.CloseIdleConnections calls.
func (t *transport) CloseIdleConnections() {
	closeIdle := func(rt any) {
		if c, ok := rt.(interface{ CloseIdleConnections() }); ok {
			c.CloseIdleConnections()
		}
	}
	closeIdle(t.base)
	t.copies.byName.Range(func(_, rt any) bool { closeIdle(rt); return true })
}

// again tells whether a request that failed may be sent to another instance.
func again(r *http.Request, err error) bool {
	if r.Context().Err() != nil || r.Body != nil && r.Body != http.NoBody && r.GetBody == nil {
		return false
	}
	var op *net.OpError
	if errors.As(err, &op) && op.Op == "dial" {
		return true // nobody has heard it
	}
	switch r.Method {
	case "", http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace:
		return true
	}
	return r.Header["Idempotency-Key"] != nil
}
