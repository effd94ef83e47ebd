package tcpproxy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
)

// The gateway cannot see whether a client has credentials, so the members must decide. It therefore
// lets a remote client through only with TLS, and never from a loopback address, which a member or
// an agent would trust.

// tlsRecord is the first byte of a TLS handshake.
const tlsRecord = 0x16

const plainTextReply = "HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n"

var errNoSource = errors.New("a remote client would count as local there, because this host has no " +
	"network address of that IP version: use another address of the member, or set --allow-insecure")

func startsTLS(first []byte) bool { return len(first) > 0 && first[0] == tlsRecord }

// isProbe reports whether a connection's first bytes are exactly the loop probe of some gateway.
func isProbe(first []byte) bool {
	rest, begins := bytes.CutPrefix(first, []byte(probeStart+markPrefix))
	rest, ends := bytes.CutSuffix(rest, []byte(probeEnd))
	return begins && ends && !bytes.ContainsAny(rest, "\r\n")
}

// dialEndpoint connects to an endpoint. called is the address that a remote client has connected to,
// and nil for other clients. A remote client's connection never has a loopback address as its source.
func dialEndpoint(ctx context.Context, endpoint string, called net.Addr) (net.Conn, error) {
	conn, err := dialTCP(ctx, endpoint, nil)
	if err != nil || called == nil || !conn.LocalAddr().(*net.TCPAddr).IP.IsLoopback() {
		return conn, err
	}
	to := conn.RemoteAddr().(*net.TCPAddr)
	conn.Close()
	isIPv4 := to.IP.To4() != nil
	if source := networkSource(called, isIPv4); source != nil {
		return dialTCP(ctx, to.String(), &net.TCPAddr{IP: source})
	}
	// A source restricts the dialer to the name's addresses of the same IP version.
	if source := networkSource(called, !isIPv4); source != nil {
		if conn, err := dialTCP(ctx, endpoint, &net.TCPAddr{IP: source}); err == nil {
			return conn, nil
		}
	}
	return nil, errNoSource
}

// CheckRemote returns an error if no endpoint could serve a remote client. A host that has no
// network address at all passes, because it may still be booting.
func (p *Proxy) CheckRemote(ctx context.Context) error {
	isUsable := func(endpoint string) bool { return !lacksSource(ctx, endpoint) }
	isOffline := networkSource(nil, true) == nil && networkSource(nil, false) == nil
	if isOffline || len(p.Endpoints) == 0 || slices.ContainsFunc(p.Endpoints, isUsable) {
		return nil
	}
	return fmt.Errorf("%s: %w", strings.Join(p.Endpoints, ", "), errNoSource)
}

// lacksSource reports whether an endpoint is known to be reachable only from a loopback address.
func lacksSource(ctx context.Context, endpoint string) bool {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	host, _, _ := net.SplitHostPort(endpoint)
	all, _ := net.DefaultResolver.LookupIP(ctx, "ip", host) // the name may resolve later
	usable := slices.DeleteFunc(slices.Clone(all), func(ip net.IP) bool {
		return ip.IsLoopback() && networkSource(nil, ip.To4() != nil) == nil
	})
	switch len(usable) {
	case len(all):
		return false
	case 0:
		return true
	}
	conn, err := dialEndpoint(ctx, endpoint, new(net.TCPAddr)) // the member may listen on only one of them
	if err == nil {
		conn.Close()
	}
	return errors.Is(err, errNoSource)
}

// dialTCP connects to address. source may be nil.
func dialTCP(ctx context.Context, address string, source net.Addr) (net.Conn, error) {
	d := net.Dialer{Timeout: dialTimeout, LocalAddr: source}
	return d.DialContext(ctx, "tcp", address)
}

// networkSource returns a network address of this host with the given IP version, or nil.
func networkSource(preferred net.Addr, isIPv4 bool) net.IP {
	fits := func(ip net.IP) bool {
		// A link-local IPv6 address cannot reach ::1.
		return (ip.To4() != nil) == isIPv4 && (ip.IsGlobalUnicast() || isIPv4 && ip.IsLinkLocalUnicast())
	}
	if a, ok := preferred.(*net.TCPAddr); ok && fits(a.IP) {
		return a.IP
	}
	own, _ := net.InterfaceAddrs() // on error, there is none
	for _, a := range own {
		if network, ok := a.(*net.IPNet); ok && fits(network.IP) {
			return network.IP
		}
	}
	return nil
}
