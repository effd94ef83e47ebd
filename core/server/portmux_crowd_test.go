package server

import (
	"context"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/limit/fairshare"
)

// queueHandshakes makes handshakes of the given number of hosts wait, until leave is called.
func queueHandshakes(t *testing.T, m *portMux, hosts int) (leave func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	for i := range 10 * crowd {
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
		for _, c := range []struct {
			name  string
			pause time.Duration // before the handshakes
			hosts int
			want  time.Duration
		}{
			{"one host", 0, 1, 0},
			{"a fleet", 0, 2 * crowd, maxCrowdTime},
			{"the fleet again", crowdGap / 2, 2 * crowd, 0},
			{"the fleet after a calm", crowdGap, 2 * crowd, maxCrowdTime},
		} {
			<-time.After(c.pause)
			leave, counted := queueHandshakes(t, m, c.hosts), time.Duration(0)
			for range 300 {
				if m.isCrowded() {
					counted += time.Second
				}
				<-time.After(time.Second)
			}
			if leave(); counted != c.want || m.isCrowded() {
				t.Errorf("%s: crowded for %v, and afterwards: %t; want %v", c.name, counted, m.isCrowded(), c.want)
			}
		}
	})
}

func TestAHandshakeIsRefusedBeforeItsClientGivesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &clientConn{mux: &portMux{handshakes: fairshare.NewGate(2)}}
		defer queueHandshakes(t, c.mux, crowd)()
		began := time.Now()
		if err := c.awaitTurn(t.Context()); !clientLeft(err) || time.Since(began) != maxWait {
			t.Errorf("got %v after %v, want a quiet refusal after %v", err, time.Since(began), maxWait)
		}
	})
}
