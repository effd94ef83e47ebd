package server

import (
	"errors"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/overload"
)

func TestConnectionsAreRefusedOnlyWhileMemoryIsShort(t *testing.T) {
	m := newPortMux(slog.New(slog.DiscardHandler), defaultMaxConns, nil, nil, nil)
	from := func(n int) *clientConn {
		host := netip.AddrFrom4([4]byte{127, 1, 0, byte(n)})
		return &clientConn{Conn: toLoopback{}, mux: m, host: host}
	}
	m.memory.limit = 0
	for n := range assuredConns {
		if err := from(n).admit(); err != nil {
			t.Fatalf("connection %d: %v", n, err)
		}
	}

	for _, hosts := range []int{1, overload.Hosts} {
		for n := range 2 * overload.Hosts {
			if err := from(n % hosts).admit(); !errors.Is(err, errNoMemory) {
				t.Fatalf("without memory: %v", err)
			}
		}
		if got := m.load().Handshakes; got != hosts {
			t.Errorf("%d hosts count as waiting, want %d", got, hosts)
		}
	}

	m.memory.limit = math.MaxInt64
	if err := from(1).admit(); err != nil {
		t.Fatalf("with memory: %v", err)
	}

	m.memory.limit = 0
	if err := from(1).awaitTurn(t.Context()); !errors.Is(err, errNoMemory) {
		t.Errorf("the memory ran out while a handshake was waiting, and it got %v", err)
	}

	local := from(1)
	local.host = netip.MustParseAddr("127.0.0.1")
	if err := errors.Join(local.admit(), local.awaitMemory(t.Context())); err != nil {
		t.Errorf("from the member's own machine: %v", err)
	}
}

func TestClosedConnectionsDoNotDelayNewOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const open = 40_000 // their expected growth dwarfs the memory of other tests
		m := newPortMux(slog.New(slog.DiscardHandler), 2*open, nil, nil, nil)
		for range open {
			m.slots <- struct{}{}
		}
		m.memory.limit = m.memory.used(open) + handshakeReserve + open*connGrowth/2
		conn, _ := net.Pipe()
		began := time.Now()
		for range open {
			c := &clientConn{Conn: toLoopback{conn}, mux: m, host: netip.MustParseAddr("10.0.0.1")}
			if err := errors.Join(c.admit(), c.awaitMemory(t.Context()), c.Close()); err != nil {
				t.Fatal(err)
			}
		}
		if waited := time.Since(began); waited > 0 {
			t.Errorf("the connections waited for %v", waited)
		}
	})
}

func TestAHandshakeWaitsForAStartingMemberWithoutItsTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newPortMux(slog.New(slog.DiscardHandler), 1, nil, nil, nil)
		m.serving = make(chan struct{})
		time.AfterFunc(time.Second, func() { close(m.serving) })
		began, left := time.Now(), time.Time{}
		c := &clientConn{mux: m, leaveTurn: func() { left = time.Now() }}
		if !c.awaitServing() || time.Since(began) != time.Second || !left.Equal(began) {
			t.Errorf("it waited for %v, and left its turn after %v", time.Since(began), left.Sub(began))
		}
	})
}

type toLoopback struct{ net.Conn }

func (toLoopback) LocalAddr() net.Addr { return &net.TCPAddr{IP: net.IP{127, 0, 0, 1}} }
