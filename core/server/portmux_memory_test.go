package server

import (
	"errors"
	"log/slog"
	"math"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/overload"
)

func TestConnectionsAreRefusedOnlyWhileMemoryIsShort(t *testing.T) {
	m := newPortMux(slog.New(slog.DiscardHandler), defaultMaxConns, nil, nil, nil)
	host := func(n int) netip.Addr { return netip.AddrFrom4([4]byte{127, 0, 0, byte(n)}) }
	m.memory.limit = 0
	for n := range assuredConns {
		if err := m.acquireSlot(host(n)); err != nil {
			t.Fatalf("connection %d: %v", n, err)
		}
	}

	for _, hosts := range []int{1, overload.Hosts} {
		for n := range 2 * overload.Hosts {
			if err := m.acquireSlot(host(n % hosts)); !errors.Is(err, errNoMemory) {
				t.Fatalf("without memory: %v", err)
			}
		}
		if got := m.load().Handshakes; got != hosts {
			t.Errorf("%d hosts count as waiting, want %d", got, hosts)
		}
	}

	m.memory.limit = math.MaxInt64
	if err := m.acquireSlot(host(1)); err != nil {
		t.Fatalf("with memory: %v", err)
	}

	m.memory.limit = 0
	if err := (&clientConn{mux: m}).awaitTurn(t.Context()); !errors.Is(err, errNoMemory) {
		t.Errorf("the memory ran out while a handshake was waiting, and it got %v", err)
	}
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
