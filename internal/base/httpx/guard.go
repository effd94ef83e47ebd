package httpx

import (
	"errors"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

// Credentials identify the caller of a request.
type Credentials struct {
	// Basic reports whether the request has a Name and a Password.
	Basic          bool
	Name, Password string
	// Token is the value of the Authorization header without the "Bearer" prefix. As in etcd, the
	// prefix is optional.
	Token string
}

// CredentialsOf returns a request's credentials. A script cannot set headers on a WebSocket, so it
// may pass its token as the subprotocol that follows "Bearer", as in etcd.
func CredentialsOf(r *http.Request) Credentials {
	c := Credentials{Token: strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")}
	c.Name, c.Password, c.Basic = r.BasicAuth()
	if token, ok := strings.CutPrefix(r.Header.Get("Sec-WebSocket-Protocol"), "Bearer,"); ok && IsWebSocket(r) {
		c.Token = strings.TrimSpace(token)
	}
	return c
}

// IsWebSocket reports whether r is a WebSocket handshake. The origin check uses this function. A
// handler that accepts WebSockets must use it too, so that both agree on which requests are
// handshakes.
func IsWebSocket(r *http.Request) bool {
	return strings.EqualFold(r.Header.Get("Upgrade"), "websocket")
}

// BrowserPolicy determines which requests from web browsers a port accepts.
type BrowserPolicy uint8

const (
	// NoBrowsers rejects every request that contains a header sent only by browsers.
	NoBrowsers BrowserPolicy = iota
	// NoPages rejects requests that a web page caused the browser to send, but accepts a request
	// for a URL that the user typed.
	NoPages
	// NoCrossOriginWrites rejects writes and WebSockets from pages of another origin.
	NoCrossOriginWrites
)

var (
	errWebPage  = errors.New("requests from web pages are refused")
	crossOrigin = http.NewCrossOriginProtection()
)

// Check returns an error if the policy rejects the request.
func (p BrowserPolicy) Check(r *http.Request) error {
	if p == NoCrossOriginWrites {
		// Treat a WebSocket handshake as a write. The handshake is a GET, which any site may send,
		// but the page can then write through the WebSocket.
		if IsWebSocket(r) {
			write := *r
			write.Method = http.MethodPost
			r = &write
		}
		return crossOrigin.Check(r)
	}
	site := r.Header.Get("Sec-Fetch-Site")
	rejected := site != ""
	if p == NoPages {
		rejected = rejected && site != "none" || r.Referer() != ""
	}
	if rejected || r.Header.Get("Origin") != "" {
		return errWebPage
	}
	return nil
}

// TrustedHost returns the host name of a request, and reports whether the request is safe from DNS
// rebinding. That is the case if the host is an IP address, localhost or one of the given names, or
// if the request came over a Unix socket. The name "*" matches every host.
func TrustedHost(r *http.Request, names []string) (host string, ok bool) {
	host, _, err := net.SplitHostPort(r.Host)
	if err != nil {
		host = strings.Trim(r.Host, "[]")
	}
	host = strings.TrimSuffix(host, ".")
	if _, err := netip.ParseAddr(host); err == nil || host == "" || strings.EqualFold(host, "localhost") {
		return host, true
	}
	local, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	return host, local != nil && local.Network() == "unix" || slices.ContainsFunc(names, func(name string) bool {
		return name == "*" || strings.EqualFold(strings.TrimSuffix(name, "."), host)
	})
}

// RemoteAddress returns the address of a request's caller, and whether that caller is remote. It is
// unless it connects from a loopback address or through a Unix socket.
func RemoteAddress(r *http.Request) (ip netip.Addr, remote bool) {
	if local, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr); local != nil && local.Network() == "unix" {
		return ip, false
	}
	from, _ := netip.ParseAddrPort(r.RemoteAddr) // an invalid address is remote, and in no network
	ip = from.Addr().WithZone("").Unmap()
	return ip, !ip.IsLoopback()
}

// ProbeHeader is set in the requests of every HTTP check. Whoever defines a check chooses its URL and
// may read its output, so such a request must not get the rights of the host's programs.
const ProbeHeader = "Muster-Check"

// RemoteProbeHeader is set in the requests of an HTTP check that a remote client has defined. Such
// a request comes from an agent's address, but must not get the rights of that address.
const RemoteProbeHeader = "Muster-Remote-Check"
