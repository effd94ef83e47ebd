package registrar

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/process/sockets"
)

// networkAddrs returns the addresses that a registered host stands for, if they are all this host's
// and not loopback addresses. Only then can the sidecar see what a caller's connection meets.
func networkAddrs(ctx context.Context, host string) []netip.Addr {
	addrs, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host) // callers may know a name that this host does not
	for i, addr := range addrs {
		if addrs[i] = addr.Unmap(); !addr.IsGlobalUnicast() || !sockets.IsLocal(addrs[i]) {
			return nil
		}
	}
	return addrs
}

// reaches reports whether untranslated connections to a local address arrive at a listener.
func reaches(local, listener netip.Addr) bool {
	return listener == local || listener == netip.IPv6Unspecified() || (listener.IsUnspecified() && local.Is4())
}

// isPrivate reports whether no connection to the given local addresses can be translated to a listener.
func isPrivate(listener netip.Addr, local []netip.Addr) bool {
	return listener.IsLoopback() && len(local) > 0 && !slices.ContainsFunc(local, routesToLoopback)
}

// refuses reports whether callers' connections to a local address are refused, although the port
// listens on another. A connection shows whether they are translated, unless only those from other
// hosts are. The kernel translates those to a loopback address only if it is told to.
func refuses(target netip.AddrPort, listener netip.Addr) bool {
	if listener.IsLoopback() && routesToLoopback(target.Addr()) {
		return false
	}
	conn, err := net.DialTimeout("tcp", target.String(), time.Second)
	if err == nil {
		_ = conn.Close() // nothing was written
	}
	return errors.Is(err, syscall.ECONNREFUSED)
}

// routesToLoopback reports whether route_localnet is set for the interface that has the address.
func routesToLoopback(local netip.Addr) bool {
	names := []string{"all"}
	isLocal := func(a net.Addr) bool { return strings.HasPrefix(a.String(), local.String()+"/") }
	interfaces, _ := net.Interfaces() // without netlink, the setting for all of them must do
	for _, i := range interfaces {
		addrs, _ := i.Addrs()
		if slices.ContainsFunc(addrs, isLocal) {
			names = append(names, i.Name)
		}
	}
	return local.Is4() && slices.ContainsFunc(names, func(name string) bool {
		setting, _ := os.ReadFile("/proc/sys/net/ipv4/conf/" + name + "/route_localnet")
		return string(setting) == "1\n"
	})
}
