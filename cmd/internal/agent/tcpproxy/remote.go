package tcpproxy

import (
	"bytes"
	"context"
	"errors"
	"net"
)

// The gateway cannot see whether a client has credentials, so the members must decide. It therefore
// lets a remote client through only with TLS, and never from a loopback address, which a member or
// an agent would trust.

// tlsRecord is the first byte of a TLS handshake.
const tlsRecord = 0x16

const plainTextReply = "HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n"

var errNoSource = errors.New("a remote client would count as local there, because this host has no " +
	"network address of that IP version: use another address of the member")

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
	source := networkSource(called, to.IP.To4() != nil)
	if source == nil {
		return nil, errNoSource
	}
	return dialTCP(ctx, to.String(), &net.TCPAddr{IP: source})
}

// dialTCP connects to address. source may be nil.
func dialTCP(ctx context.Context, address string, source net.Addr) (net.Conn, error) {
	d := net.Dialer{Timeout: dialTimeout, LocalAddr: source}
	return d.DialContext(ctx, "tcp", address)
}

// networkSource returns a network address of this host with the given IP version, or nil.
func networkSource(preferred net.Addr, isIPv4 bool) net.IP {
	fits := func(ip net.IP) bool { return ip.IsGlobalUnicast() && (ip.To4() != nil) == isIPv4 }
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
