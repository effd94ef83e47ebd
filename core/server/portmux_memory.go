package server

import (
	"context"
	"errors"
	"maps"
	"math"
	"net"
	"net/netip"
	"runtime"
	"runtime/metrics"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/core/api/v3rpc"
	"github.com/musterhq/muster/core/overload"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/limit/budget"
)

const (
	// assuredConns is the number of connections that a member accepts however little memory it has.
	assuredConns = 1000
	// connOverhead is what a connection costs in the kernel, and in gaps between the heap's objects.
	connOverhead = 8 << 10
	// A new connection is expected to take connGrowth for its first streams within growthTime.
	connGrowth = 32 << 10
	growthTime = 5 * time.Second
	// handshakeReserve is the memory that handshakes leave for the program's code and for garbage.
	handshakeReserve = 24 << 20
	// acceptReserve is larger, so that waiting connections cannot take the memory for their own handshakes.
	acceptReserve = handshakeReserve + 8<<20
)

var errNoMemory = errors.New("the member has no memory for more connections: " +
	"raise its memory limit, or use fewer clients")

// A memoryGuard refuses new connections before they get the process killed.
type memoryGuard struct {
	limit   int64        // the memory of the host or container
	perConn int64        // what each connection needs beyond the live memory
	growing atomic.Int64 // the open connections of the last growthTime

	mu        sync.Mutex
	refused   map[netip.Addr]time.Time // at most overload.Hosts
	collected time.Time
}

func (g *memoryGuard) init() {
	g.limit = budget.SystemMemory()
	if runtime.GOOS != "linux" {
		g.limit = math.MaxInt64 // it is unknown
	}
	g.perConn = connOverhead + v3rpc.WriteBuffer(true)
	g.refused = map[netip.Addr]time.Time{}
}

// admit reserves a slot for a new connection, if there is one and the memory allows.
func (c *clientConn) admit() error {
	if !c.isOperators() {
		if err := c.mux.memory.admit(c.host, len(c.mux.slots)+1, acceptReserve); err != nil {
			return err
		}
	}
	return c.mux.acquireSlot(c.host)
}

// isOperators reports whether c is one of the first connections from the member's own machine. Those are
// never refused for memory, so that a full member can be examined.
func (c *clientConn) isOperators() bool {
	const spared = 16
	if local, ok := c.LocalAddr().(*net.TCPAddr); ok && local.AddrPort().Addr() != c.host {
		return false
	}
	c.mux.hosts.Lock()
	defer c.mux.hosts.Unlock()
	return c.mux.hosts.conns[c.host] <= spared
}

// awaitMemory returns nil when the member has the memory to serve c. Close to the limit, it waits to
// see how much the preceding connections take.
func (c *clientConn) awaitMemory(ctx context.Context) error {
	g := &c.mux.memory
	for conns := len(c.mux.slots); conns > assuredConns && !c.isOperators(); conns = len(c.mux.slots) {
		expected := min(g.growing.Load(), int64(conns)) * connGrowth
		if g.leaves(conns, handshakeReserve+expected) {
			g.growing.Add(1)
			c.growth.Store(time.AfterFunc(growthTime, func() { g.growing.Add(-1) }))
			break
		}
		if err := g.admit(c.host, conns, handshakeReserve); err != nil {
			return err
		}
		if !retry.Sleep(ctx, growthTime/20) {
			return errNoMemory
		}
	}
	return nil
}

// isTight reports whether a member with the given number of connections must collect garbage early.
func (g *memoryGuard) isTight(conns int) bool { return !g.leaves(conns, g.limit/2) }

func (g *memoryGuard) leaves(conns int, reserve int64) bool {
	return conns <= assuredConns || g.used(conns)+reserve <= g.limit
}

// used returns the memory that the member needs with the given number of connections.
func (g *memoryGuard) used(conns int) int64 { return liveMemory() + int64(conns)*g.perConn }

// admit returns errNoMemory unless the given number of connections leave the reserve free.
func (g *memoryGuard) admit(host netip.Addr, conns int, reserve int64) error {
	if g.leaves(conns, reserve) {
		return nil
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.refused) < overload.Hosts {
		g.refused[host] = time.Now()
	}
	// Closed connections count until the next collection, whose cost grows with the connections.
	if time.Since(g.collected) > time.Duration(conns)*time.Millisecond {
		g.collected = time.Now()
		go runtime.GC()
	}
	return errNoMemory
}

// refusedHosts returns how many hosts were refused in the last few seconds.
func (g *memoryGuard) refusedHosts() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	maps.DeleteFunc(g.refused, func(_ netip.Addr, at time.Time) bool { return time.Since(at) > overload.Linger })
	return len(g.refused)
}

// liveMemory returns the memory of the Go runtime without garbage, as of the last collection.
func liveMemory() int64 {
	samples := []metrics.Sample{
		{Name: "/memory/classes/total:bytes"},
		{Name: "/gc/heap/live:bytes"},
		{Name: "/memory/classes/heap/objects:bytes"},
		{Name: "/memory/classes/heap/unused:bytes"},
		{Name: "/memory/classes/heap/free:bytes"},
		{Name: "/memory/classes/heap/released:bytes"},
	}
	metrics.Read(samples)
	live := samples[0].Value.Uint64() + samples[1].Value.Uint64()
	for _, heap := range samples[2:] {
		live -= heap.Value.Uint64()
	}
	return int64(live)
}
