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
// name.
//
// If the program's transport is wrapped, for example by a tracing library, a request must pass
// through the wrapper first. The request then carries a private URL scheme. When it reaches the
// original http.Transport, that scheme makes the transport forward it to the clone.

// cloneScheme is a private URL scheme. A request with this scheme is routed to a clone of the base
// http.Transport; see tlsClones.
const cloneScheme = "https+muster"

// tlsClones holds the clones of an http.Transport, keyed by TLS server name.
type tlsClones struct {
	original *http.Transport
	byName   sync.Map
}

func (c *tlsClones) get(name string) http.RoundTripper {
	if known, ok := c.byName.Load(name); ok {
		return known.(http.RoundTripper)
	}
	clone := c.original.Clone()
	if clone.TLSClientConfig == nil {
		clone.TLSClientConfig = &tls.Config{MinVersion: tls.VersionTLS12}
	}
	if clone.TLSClientConfig.ServerName == "" {
		clone.TLSClientConfig.ServerName = name
	}
	known, _ := c.byName.LoadOrStore(name, clone)
	return known.(http.RoundTripper)
}

// prepareHTTPS returns the transport for an HTTPS request and the request to pass to it.
func (t *transport) prepareHTTPS(r *http.Request, name string) (http.RoundTripper, *http.Request) {
	if t.clones.original == nil {
		return t.base, r
	}
	by := t.clones.get(name)
	if !t.wrapped {
		return by, r
	}
	r = r.WithContext(context.WithValue(r.Context(), cloneKey{}, by))
	r.URL.Scheme = cloneScheme
	return t.base, r
}

type cloneKey struct{}

// cloneForwarder is registered with an http.Transport to handle the requests whose URL scheme is
// cloneScheme.
type cloneForwarder struct{}

func (cloneForwarder) RoundTrip(r *http.Request) (*http.Response, error) {
	by, ok := r.Context().Value(cloneKey{}).(http.RoundTripper)
	if !ok {
		return nil, errors.New("balance: the wrapping transport dropped the request's context")
	}
	r = r.Clone(r.Context())
	r.URL.Scheme = "https"
	return by.RoundTrip(r)
}

// registerCloneScheme makes t accept requests with cloneScheme.
func registerCloneScheme(t *http.Transport) {
	defer func() { _ = recover() }() // RegisterProtocol panics if the scheme is already registered
	t.RegisterProtocol(cloneScheme, cloneForwarder{})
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
	for i := range v.NumField() {
		if f := v.Field(i); f.Type().Implements(roundTripperType) {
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
