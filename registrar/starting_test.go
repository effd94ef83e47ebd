package registrar

import (
	"context"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/probe"
)

type dialFunc = func(context.Context, string, string) (net.Conn, error)

func refuse(context.Context, string, string) (net.Conn, error) { return nil, syscall.ECONNREFUSED }

// startDialing starts a registrar whose checks use the real prober with the given dialer.
func startDialing(t *testing.T, dial dialFunc, services string) *fake {
	f := newFake()
	r, err := Open(t.Context(), config(t, bareConfig+"services: ["+services+"]"), Options{Store: f, Probe: (&probe.Prober{Dial: dial}).Probe})
	noError(t, err)
	t.Cleanup(r.Abandon)
	return f
}

func TestEarlyDetectionLeavesAnApplicationTimeToStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startDialing(t, refuse, "{name: web, ports: {http: 80}, deregister_after: 1s, checks: [{tcp: http}]}")
		throughout(t, f, shown("web STARTING"), 19*time.Second)
		eventually(t, f, shown(), DefaultTTL/2)
	})
}
