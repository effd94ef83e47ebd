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

// Certificates name the service, but requests go to an instance's address. HTTPS requests therefore
// use one clone of the program's http.Transport per server name. If that transport is wrapped, for
// example by a tracing library, requests must pass through the wrapper first. Such requests carry a
// private URL scheme until they reach the original http.Transport, which forwards them to the
// clone.

// cloneScheme is the private URL scheme that routes a request to a clone.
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

// cloneForwarder handles requests with cloneScheme for an http.Transport.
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

// findTransport returns the http.Transport inside a wrapper, or nil if none is visible. By
// convention, a nil RoundTripper field means http.DefaultTransport.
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

// explainHostnameError adds a remedy to a certificate error that occurs because the server name
// could not be set.
func (t *transport) explainHostnameError(err error) error {
	var name x509.HostnameError
	if t.clones.original != nil || !errors.As(err, &name) {
		return err
	}
	return fmt.Errorf("%w: the base transport verifies the address instead of the service name: pass an *http.Transport to Balancer.Transport, and apply your own wrapper to the result", err)
}
