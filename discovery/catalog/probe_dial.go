package catalog

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/base/socket"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

var errNotProbed = errors.New("the address may not be probed")

// A probeDialer tests whether ports are open. It sends and reads nothing.
type probeDialer struct {
	client *sdk.Client // nil if the catalog has another source

	mu struct {
		sync.Mutex
		onLoopback bool
		validUntil time.Time
	}
}

func (d *probeDialer) dial(ctx context.Context, addr string) reach {
	onLoopback := d.clusterOnLoopback(ctx)
	dialer := net.Dialer{Timeout: probeTimeout, Control: func(_, resolved string, c syscall.RawConn) error {
		if to, err := netip.ParseAddrPort(resolved); err != nil || !mayDial(to.Addr(), onLoopback) {
			return errNotProbed
		}
		return socket.HalfOpen(c)
	}}

	conn, err := dialer.DialContext(ctx, "tcp", addr)
	switch {
	case errors.Is(err, errNotProbed):
		return notProbed
	case err != nil:
		return unreachable
	}
	_ = conn.Close() // nothing was sent
	return accepted
}

// mayDial reports whether ip can be the address of one of the cluster's hosts. That excludes
// link-local and multicast addresses.
func mayDial(ip netip.Addr, clusterOnLoopback bool) bool {
	if clusterOnLoopback {
		return ip.IsLoopback()
	}
	return ip.IsGlobalUnicast()
}

// clusterOnLoopback reports whether only this machine can reach the cluster.
func (d *probeDialer) clusterOnLoopback(ctx context.Context) bool {
	if d.client == nil {
		return false
	}
	isRemoteIP := func(url string) bool {
		_, err := netip.ParseAddr(socket.HostOf(url))
		return err == nil && !socket.OnLoopback(url)
	}
	if slices.ContainsFunc(d.client.Endpoints(), isRemoteIP) {
		return false
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Now().Before(d.mu.validUntil) {
		return d.mu.onLoopback
	}

	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	members, _ := d.client.MemberList(ctx) // Whereabouts reports an empty list
	urls, err := registry.Whereabouts(members)
	validFor := time.Hour
	if err != nil {
		urls, validFor = d.client.Endpoints(), maxSuccessGap
	}
	if err == nil || d.mu.validUntil.IsZero() {
		d.mu.onLoopback = !slices.ContainsFunc(urls, func(url string) bool { return !socket.OnLoopback(url) })
	}
	d.mu.validUntil = time.Now().Add(validFor)
	return d.mu.onLoopback
}
