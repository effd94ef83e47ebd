package server

import (
	"context"
	"errors"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/overload"
	"github.com/musterhq/muster/internal/limit/fairshare"
)

// queueHandshakes makes handshakes of the given number of hosts wait, until leave is called.
func queueHandshakes(t *testing.T, m *portMux, hosts int) (leave func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	for i := range 10 * overload.Hosts {
		go func() {
			if leave, err := m.handshakes.Enter(ctx, strconv.Itoa(i%hosts)); err == nil {
				context.AfterFunc(ctx, leave)
			}
		}()
	}
	synctest.Wait()
	return func() { cancel(); synctest.Wait() }
}

func TestACrowdNeedsManyHostsAndCountsForALimitedTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &portMux{handshakes: fairshare.NewGate(2)}
		var detector overload.Detector
		began := time.Now()
		observe := func() overload.State { return detector.Observe(time.Since(began), m.load()) }
		const fleet, step = 2 * overload.Hosts, 100 * time.Millisecond
		for _, c := range []struct {
			name       string
			hosts      int
			long, want time.Duration
		}{
			{"one host", 1, time.Minute, 0},
			{"a few hosts", 8, time.Minute, 0},
			{"a brief crowd", fleet, time.Second, time.Second},
			{"its end", 1, 30 * time.Second, overload.Linger},
			{"a lasting crowd", fleet, time.Hour, overload.Allowance},
			{"a calm", 1, overload.Linger + time.Minute, 0},
			{"the next crowd", fleet, time.Minute, 30 * time.Second},
		} {
			leave, counted := queueHandshakes(t, m, c.hosts), time.Duration(0)
			for range c.long / step {
				if observe().ExcusesSilence {
					counted += step
				}
				<-time.After(step)
			}
			if present := observe().Overloaded; present != (c.hosts == fleet) {
				t.Errorf("%s: present is %t", c.name, present)
			}
			leave()
			if (counted - c.want).Abs() > step {
				t.Errorf("%s: crowded for %v, want %v", c.name, counted, c.want)
			}
		}
	})
}

func TestAHandshakeIsRefusedBeforeItsClientGivesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &clientConn{mux: &portMux{handshakes: fairshare.NewGate(2)}}
		defer queueHandshakes(t, c.mux, overload.Hosts)()
		began := time.Now()
		if err := c.awaitTurn(t.Context()); !errors.Is(err, errNoTurn) || time.Since(began) != maxWait {
			t.Errorf("got %v after %v, want a refusal after %v", err, time.Since(began), maxWait)
		}
	})
}

func TestOnlyACrowdWaitsForAMemberToBecomeReady(t *testing.T) {
	const fleet, never = 2 * overload.Hosts, time.Hour
	for _, c := range []struct {
		name                 string
		hosts                int
		arrival, ready, want time.Duration
	}{
		{"a crowd", fleet, 0, 3 * time.Second, 3 * time.Second},
		{"a crowd at a ready member", fleet, 2 * time.Second, time.Second, 0},
		{"a crowd without a quorum", fleet, time.Second, never, headStart - time.Second},
		{"a later crowd without a quorum", fleet, time.Minute, never, 0},
		{"a few hosts without a quorum", 8, 0, never, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := &portMux{handshakes: fairshare.NewGate(2), serving: make(chan struct{})}
			ready := make(chan struct{})
			defer time.AfterFunc(c.ready, func() { close(ready) }).Stop()
			m.admit(ready)
			<-time.After(c.arrival)
			defer queueHandshakes(t, m, c.hosts)()

			began := time.Now()
			m.yieldToStart(t.Context())
			if got := time.Since(began); got != c.want {
				t.Errorf("%s: waited %v, want %v", c.name, got, c.want)
			}
		})
	}
}
