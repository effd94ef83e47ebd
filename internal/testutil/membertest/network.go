package membertest

import (
	"context"
	"errors"
	"net"
	"sync"
	"testing/synctest"
)

// Network lets a test change which member answers at an address. All members have the same cluster
// ID but different history IDs, like separate clusters that were bootstrapped with the same flags.
// The zero value has no members.
type Network struct {
	mu      sync.Mutex
	members map[string]*Member
	conns   map[string][]net.Conn
}

// Set closes the connections to addr and makes m answer at that address. If m is nil, new
// connections are refused. Set returns once the clients have noticed, so that their next write does
// not go to a closed connection.
func (n *Network) Set(addr string, m *Member) {
	defer synctest.Wait()
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.members == nil {
		n.members, n.conns = map[string]*Member{}, map[string][]net.Conn{}
	}
	for _, c := range n.conns[addr] {
		_ = c.Close()
	}
	n.members[addr], n.conns[addr] = m, nil
}

// Dial connects to the member at addr. It can be used as sdk.Config.Dial.
func (n *Network) Dial(ctx context.Context, addr string) (net.Conn, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	m := n.members[addr]
	if m == nil {
		return nil, errors.New("connection refused")
	}
	c, err := m.Dial(ctx, addr)
	if err == nil {
		n.conns[addr] = append(n.conns[addr], c)
	}
	return c, err
}
