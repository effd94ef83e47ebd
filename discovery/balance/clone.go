package balance

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"sync"
)

// A server's certificate names the service, but requests go to an instance's address. To verify the
// right name, HTTPS requests use a separate clone of the program's http.Transport for each server
// name. Requests for a name that is exempt from the proxy use a clone without one.
//
// If the program's transport is wrapped, for example by a tracing library, a request must pass
// through the wrapper first. When it reaches the original http.Transport, a cloneForwarder passes
// it to the clone.

// cloneScheme replaces https on the way to the cloneForwarder, because HTTP/2 has registered https.
const cloneScheme = "https+muster"

// A variant says how a clone differs from the original transport.
type variant struct {
	serverName string // the default for TLS
	noProxy    bool
}

// clones holds the clones of an http.Transport.
type clones struct {
	original  *http.Transport
	byVariant sync.Map
}

func (c *clones) get(v variant) http.RoundTripper {
	if known, ok := c.byVariant.Load(v); ok {
		return known.(http.RoundTripper)
	}

	clone := c.original.Clone()
	if clone.TLSClientConfig == nil {
		clone.TLSClientConfig = &tls.Config{MinVersion: tls.VersionTLS12}
	}
	if clone.TLSClientConfig.ServerName == "" {
		clone.TLSClientConfig.ServerName = v.serverName
	}
	if v.noProxy {
		clone.Proxy = nil
	}

	known, _ := c.byVariant.LoadOrStore(v, clone)
	return known.(http.RoundTripper)
}

// chooseTransport returns the transport for a request to an instance of the named service, and the
// request to pass to it.
func (t *transport) chooseTransport(r *http.Request, name string) (http.RoundTripper, *http.Request) {
	if t.clones.original == nil {
		return t.base, r
	}
	v := variant{noProxy: isNameExempt(t.clones.original.Proxy, r, name)}
	if r.URL.Scheme == "https" {
		v.serverName = name
	}
	if v == (variant{}) {
		return t.base, r
	}

	by := t.clones.get(v)
	if !t.wrapped {
		return by, r
	}
	r = r.WithContext(context.WithValue(r.Context(), detourKey{}, detour{r.URL.Host, by}))
	if r.URL.Scheme == "https" {
		r.URL.Scheme = cloneScheme
	} else {
		t.forwardHTTP.Do(func() { registerForwarder(t.clones.original, "http") })
	}
	return t.base, r
}

// A detour is a context's value that names the clone for the requests to an address.
type detour struct {
	addr  string
	clone http.RoundTripper
}

type detourKey struct{}

// cloneForwarder is registered with an http.Transport to handle the requests that have a detour.
type cloneForwarder struct{}

func (cloneForwarder) RoundTrip(r *http.Request) (*http.Response, error) {
	d, ok := r.Context().Value(detourKey{}).(detour)
	switch {
	case r.URL.Scheme == cloneScheme && !ok:
		return nil, errors.New("balance: the wrapping transport dropped the request's context")
	case r.URL.Scheme == cloneScheme:
		r = r.Clone(r.Context())
		r.URL.Scheme = "https"
	case !ok || d.addr != r.URL.Host:
		return nil, http.ErrSkipAltProtocol
	}
	return d.clone.RoundTrip(r)
}

// registerForwarder makes t pass the requests with the given scheme to a cloneForwarder.
func registerForwarder(t *http.Transport, scheme string) {
	defer func() { _ = recover() }() // RegisterProtocol panics if the scheme is already registered
	t.RegisterProtocol(scheme, cloneForwarder{})
}

var (
	transportType    = reflect.TypeFor[*http.Transport]()
	roundTripperType = reflect.TypeFor[http.RoundTripper]()
)

// findTransport searches the fields of the wrapper v for an http.Transport, and returns nil if it
// finds none. By convention, a nil RoundTripper field stands for http.DefaultTransport.
func findTransport(v reflect.Value, depth int) *http.Transport {
	for v.Kind() == reflect.Interface || v.Kind() == reflect.Pointer {
		switch {
		case v.Type() == transportType:
			return (*http.Transport)(v.UnsafePointer())
		case v.Type() == roundTripperType && v.IsNil():
			t, _ := http.DefaultTransport.(*http.Transport)
			return t
		}
		v = v.Elem()
	}
	if v.Kind() != reflect.Struct || depth == 0 {
		return nil
	}
	for _, f := range v.Fields() {
		if f.Type().Implements(roundTripperType) {
			if t := findTransport(f, depth-1); t != nil {
				return t
			}
		}
	}
	return nil
}

// explainHostnameError adds advice to a certificate host name error. It does so only if the base
// transport cannot be cloned, so that the TLS server name could not be set.
func (t *transport) explainHostnameError(err error) error {
	var name x509.HostnameError
	if t.clones.original != nil || !errors.As(err, &name) {
		return err
	}
	return fmt.Errorf("%w: the base transport verifies the address instead of the service name: pass an *http.Transport to Balancer.Transport, and apply your own wrapper to the result", err)
}
