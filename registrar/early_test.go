package registrar

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/probe"
)

func TestCrashIsConfirmedEarlyUnlessConfiguredOtherwise(t *testing.T) {
	for _, c := range []struct {
		settings  string
		off, want bool
	}{
		{"interval: 10s", false, true},
		{"interval: 10s, fall: 3", false, false},
		{"interval: 10s", true, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			var crashed atomic.Bool
			prober := probe.Prober{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
				if crashed.Load() {
					return refuse(ctx, network, addr)
				}
				conn, _ := net.Pipe()
				return conn, nil
			}}
			f := newFake()
			r, err := Open(t.Context(), probedWeb(t, "", c.settings), Options{Store: f, Probe: prober.Probe, NoEarlyDetection: c.off})
			noError(t, err)
			defer r.Abandon()
			pass(time.Minute)
			eventually(t, f, shown("web PASSING"), 0)
			crashed.Store(true)
			if took := eventually(t, f, shown("web CRITICAL"), time.Minute); (took < 20*time.Second) != c.want {
				t.Errorf("%+v: critical after %v", c, took)
			}
		})
	}
}
