package socket

import (
	"net"
	"net/netip"
	"net/url"
	"strings"
)

// OnLoopback reports whether a member's URL is unusable from other machines.
func OnLoopback(u string) bool {
	host := HostOf(u)
	ip, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && (ip.IsLoopback() || ip.IsUnspecified())
}

// HostOf returns the host of a store endpoint, or 127.0.0.1 for a Unix socket.
func HostOf(endpoint string) string {
	if u, err := url.Parse(endpoint); err == nil && u.Scheme != "" && u.Host != "" {
		if strings.HasPrefix(u.Scheme, "unix") {
			return "127.0.0.1"
		}
		return u.Hostname()
	}
	if strings.HasPrefix(endpoint, "unix") {
		return "127.0.0.1"
	}
	host, _, err := net.SplitHostPort(endpoint)
	if err != nil {
		return endpoint
	}
	return host
}
