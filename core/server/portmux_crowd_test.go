package server

import (
	"context"
	"errors"
	"log/slog"
	"strconv"
	"strings"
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
		var log strings.Builder
		m := &portMux{handshakes: fairshare.NewGate(2), log: slog.New(slog.NewTextHandler(&log, nil))}
		const fleet, step = 2 * crowd, 100 * time.Millisecond
		for _, c := range []struct {
			name       string
			hosts      int
			long, want time.Duration
		}{
			{"one host", 1, time.Minute, 0},
			{"a few hosts", 2 * crowdOnset, time.Minute, 0},
			{"a brief crowd", fleet, time.Second, time.Second},
			{"its end", 1, 30 * time.Second, crowdLinger},
			{"a lasting crowd", fleet, time.Hour, maxCrowdTime},
			{"a calm", 1, crowdLinger + time.Minute, 0},
			{"the next crowd", fleet, time.Minute, 30 * time.Second},
		} {
			leave, counted := queueHandshakes(t, m, c.hosts), time.Duration(0)
			for range c.long / step {
				if m.isCrowded() {
					counted += step
				}
				<-time.After(step)
			}
			if present, _ := m.observeCrowd(); present != (c.hosts == fleet) {
				t.Errorf("%s: present is %t", c.name, present)
			}
			if queued := m.hasQueue(); queued != (c.hosts > 1) {
				t.Errorf("%s: hasQueue is %t", c.name, queued)
			}
			leave()
			if (counted - c.want).Abs() > step {
				t.Errorf("%s: crowded for %v, want %v", c.name, counted, c.want)
			}
		}
		if began, ended := strings.Count(log.String(), "many hosts are waiting"), strings.Count(log.String(), "leases expire again"); began != 3 || ended != 2 {
			t.Errorf("the log has %d beginnings and %d forced ends, want 3 and 2:\n%s", began, ended, &log)
		}
	})
}

func TestAHandshakeIsRefusedBeforeItsClientGivesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &clientConn{mux: &portMux{handshakes: fairshare.NewGate(2)}}
		defer queueHandshakes(t, c.mux, crowd)()
		began := time.Now()
		if err := c.awaitTurn(t.Context()); !errors.Is(err, errNoTurn) || time.Since(began) != maxWait {
			t.Errorf("got %v after %v, want a refusal after %v", err, time.Since(began), maxWait)
		}
	})
}
