package server

import (
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/musterhq/muster/internal/base/chanutil"
)

// maxPerHost returns the connection limit for one host. Without it, a host that leaks connections
// could lock out all others.
func (m *portMux) maxPerHost() int { return (cap(m.slots)*3 + 3) / 4 }

var errTooMany = errors.New("too many connections")

// acquireSlot reserves a connection slot for host.
func (m *portMux) acquireSlot(host netip.Addr) error {
	m.hosts.Lock()
	defer m.hosts.Unlock()
	if m.hosts.conns[host] >= m.maxPerHost() {
		return fmt.Errorf("%w from one host (limit %d)", errTooMany, m.maxPerHost())
	}
	if !chanutil.TryAcquire(m.slots) {
		return errTooMany
	}
	m.hosts.conns[host]++
	return nil
}

func (m *portMux) releaseSlot(host netip.Addr) {
	m.hosts.Lock()
	defer m.hosts.Unlock()
	if m.hosts.conns[host]--; m.hosts.conns[host] == 0 {
		delete(m.hosts.conns, host)
	}
	<-m.slots
}

// hostOf returns the remote IP address of c. All Unix socket clients count as one host.
func hostOf(c net.Conn) netip.Addr {
	if a, ok := c.RemoteAddr().(*net.TCPAddr); ok {
		return a.AddrPort().Addr()
	}
	return netip.Addr{}
}
