package balance

import (
	"errors"
	"net"
	"net/http"
	"reflect"
	"slices"
	"sync"
	"syscall"
	"time"
)

const (
	// maxAttempts is the maximum number of instances to which a request is sent. Those that have refused
	// their last connection do not count, because their short ejections often end together.
	maxAttempts = 3
	// maxDials includes those instances.
	maxDials = 16
)

// failureStatuses lists the response statuses that count as failures of an instance.
var failureStatuses = []int{http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout}

// Transport returns a RoundTripper that sends requests for URLs such as
// http://web.svc.muster.internal/ to an instance of the service. All requests go through the
// RoundTripper "base", which may be a wrapper such as a tracing transport. It defaults to
// http.DefaultTransport. The Host header keeps the URL's host, and HTTPS certificates must be valid
// for that name. The transport's proxy is bypassed if it exempts that name or the instance's
// address. If base hides its http.Transport in a function, only the address counts.
//
// Response.Request has the instance's address. In a response with a Location header, it has the
// service's name instead, so that a relative location resolves against that name.
func (b *Balancer) Transport(base http.RoundTripper) http.RoundTripper {
	if base == nil {
		base = http.DefaultTransport
	}
	t := &transport{b: b, base: base}
	t.clones.original = findTransport(reflect.ValueOf(base), maxWrappers)
	if _, ok := base.(*http.Transport); !ok && t.clones.original != nil {
		t.wrapped = true
		registerForwarder(t.clones.original, cloneScheme)
	}
	return t
}

// maxWrappers limits the depth of nested transports that findTransport searches.
const maxWrappers = 10

type transport struct {
	b       *Balancer
	base    http.RoundTripper
	clones  clones
	wrapped bool // whether t.base is a wrapper around t.clones.original

	forwardHTTP sync.Once // registers a cloneForwarder for plain HTTP
}

// RoundTrip implements http.RoundTripper.
func (t *transport) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Port() != "" {
		return t.base.RoundTrip(r)
	}
	of, ok := t.b.parseHost(r.Context(), r.URL.Hostname(), r.URL.Scheme)
	if !ok {
		return t.base.RoundTrip(r)
	}
	target, err := t.b.resolve(r.Context(), of)
	if err != nil {
		closeBody(r)
		return nil, err
	}
	var tried []*endpoint
	for attempts := 0; ; {
		e, err := target.next(r.Context(), func(e *endpoint) bool { return !slices.Contains(tried, e) })
		if errors.Is(err, errOnlyInDNS) {
			return t.base.RoundTrip(r)
		}
		if err != nil {
			closeBody(r)
			return nil, err
		}
		tried = append(tried, e)
		if !e.isRefusing() {
			attempts++
		}

		attempt, lent := lendBody(r)
		resp, err := t.send(target, e, attempt)
		if err == nil && resp.Header.Get("Location") != "" {
			resp.Request = r // the base of Response.Location
		}
		if err == nil || attempts == maxAttempts || !target.hasOther(tried) || !canRetry(r, err) || !lent.reclaim() {
			lent.release()
			return resp, err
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

// hasOther reports whether a request may try another endpoint. Those that it has tried may have left.
func (t *target) hasOther(tried []*endpoint) bool {
	g, _ := t.state()
	isNew := func(e *endpoint) bool { return !slices.Contains(tried, e) }
	return len(tried) < maxDials && slices.ContainsFunc(g.endpoints, isNew)
}

func closeBody(r *http.Request) {
	if r.Body != nil {
		_ = r.Body.Close()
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
	rt, r := t.chooseTransport(r, name)
	r, dialed := target.watchDial(e, r)
	resp, err := rt.RoundTrip(r)
	dialed(err)
	// http.Client's Timeout may end the request just before the context notices its deadline.
	deadline, limited := r.Context().Deadline()
	switch {
	case err == nil:
		target.recordResult(e, began, slices.Contains(failureStatuses, resp.StatusCode))
	case limited && !time.Now().Before(deadline):
		target.recordTimeout(e, began)
	case r.Context().Err() != nil:
		e.abandon()
	case isDialError(err) && errors.Is(err, syscall.ECONNREFUSED):
		target.recordRefusal(e)
	default:
		target.recordResult(e, began, true)
	}
	return resp, t.explainHostnameError(err)
}

// CloseIdleConnections supports http.Client.CloseIdleConnections.
func (t *transport) CloseIdleConnections() {
	closeIdle := func(rt any) {
		if c, ok := rt.(interface{ CloseIdleConnections() }); ok {
			c.CloseIdleConnections()
		}
	}
	closeIdle(t.base)
	t.clones.byVariant.Range(func(_, rt any) bool { closeIdle(rt); return true })
}

// canRetry reports whether a failed request may be sent to another instance, if its body allows.
func canRetry(r *http.Request, err error) bool {
	if r.Context().Err() != nil {
		return false
	}
	if isDialError(err) {
		return true // the request was never sent
	}
	switch r.Method {
	case "", http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace:
		return true
	}
	return r.Header["Idempotency-Key"] != nil
}

func isDialError(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial"
}
