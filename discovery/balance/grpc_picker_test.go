package balance_test

import (
	"context"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/test/bufconn"
)

// expectCall makes a call, and checks who answers it and how long it takes.
func (w *world) expectCall(timeout time.Duration, want string, wantTime time.Duration) {
	w.Helper()
	began := time.Now()
	got := w.call(timeout)
	if took := time.Since(began); got != want || took != wantTime {
		w.Errorf("with a time-out of %v: got %s after %v, want %s after %v", timeout, got, took, want, wantTime)
	}
}

func TestDeadHostsCostOneBoundedWait(t *testing.T) {
	for timeout, wait := range map[time.Duration]time.Duration{
		0: 1500 * ms, time.Minute: 1500 * ms, 2 * time.Second: time.Second, 200 * ms: 100 * ms, 10 * ms: 5 * ms,
	} {
		inWorld(t, "grpc", "", func(w *world) {
			w.register(1, 2, 3)
			w.a.off.Store(true)
			w.b.off.Store(true)
			w.expectCall(timeout, "c", wait)
			w.expectCall(timeout, "c", 0)

			w.disconnect()
			w.expectCall(timeout, "c", w.c.dialTime)
			for range 100 { // through several of gRPC's attempts
				<-time.After(700 * ms)
				w.expectCall(timeout, "c", 0)
			}

			w.disconnect()
			w.a.off.Store(false) // as after a partition, the registry shows no change
			<-time.After(time.Minute)
			w.expectCall(time.Second, "a", slowDial)
		})
	}
}

func TestEachWaitingCallKeepsHalfOfItsOwnTime(t *testing.T) {
	inWorld(t, "grpc", "", func(w *world) {
		w.a.dialTime = 400 * ms
		w.register(1, 2)
		w.connect()
		var calls sync.WaitGroup
		calls.Go(func() { w.expectCall(0, "a", 400*ms) })
		calls.Go(func() { w.expectCall(time.Second, "a", 400*ms) })
		calls.Go(func() { w.expectCall(20*ms, "b", 10*ms) })
		calls.Go(func() { w.expectCall(200*ms, "b", 100*ms) })
		calls.Wait()
		w.expectCall(20*ms, "a", 0)
	})
}

func TestCallDoesNotWaitAmongEquals(t *testing.T) {
	for name, c := range map[string]struct{ policy, key string }{
		"a key that the policy ignores": {"rr", keyOfA},
		"hashing without a key":         {"ring", ""},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, "grpc", c.policy, func(w *world) {
				w.key, w.b.dialTime = c.key, 10*ms
				w.a.off.Store(true)
				w.register(1, 1, 2)
				w.expectCall(0, "b", 10*ms)
			})
		})
	}
}

func TestCallWaitsForThePreferredDataCentre(t *testing.T) {
	inWorld(t, "grpc", "", func(w *world) {
		w.failOver()
		w.expectCall(0, "a", slowDial)
	})
}

// failOver puts a in the data centre that web fails over to, and b in the next one.
func (w *world) failOver() {
	w.write("key dc/name us")
	w.write(`svc web {"failover_dcs": ["eu", "asia"]}`)
	w.write(`inst eu:web/a %s {"start_unix_ms": 1}`, w.a.addr)
	w.write("inst asia:web/b %s", w.b.addr)
	w.write("heard eu 0s")
	w.write("heard asia 0s")
}

func TestRestartsDoNotProlongAWait(t *testing.T) {
	inWorld(t, "grpc", "", func(w *world) {
		w.register(1, 2)
		w.a.off.Store(true)
		var calls sync.WaitGroup
		calls.Go(func() { w.expectCall(0, "b", 1500*ms) })
		for range 5 {
			<-time.After(400 * ms)
			w.a.started = time.Now()
			w.a.register()
		}
		calls.Wait()
	})
}

func TestHealthCheckConfigIsHonoured(t *testing.T) {
	const config = `{"loadBalancingConfig": [{"muster": {}}], "healthCheckConfig": {"serviceName": ""}}`
	inWorld(t, "grpc", "", func(w *world) {
		w.register(1, 2)
		w.a.health.Shutdown()
		w.expectCall(0, "a", slowDial)

		w.disconnect()
		w.options = []grpc.DialOption{grpc.WithDefaultServiceConfig(config)}
		w.expectCall(0, "b", slowDial)
		w.a.health.Resume()
		<-time.After(ms)
		w.expectCall(0, "a", 0)
		w.a.health.Shutdown()
		<-time.After(ms)
		w.expectCall(0, "b", 0)
	})
}

func TestCallFailsAtOnceWithoutAConnection(t *testing.T) {
	inWorld(t, "grpc", "", func(w *world) {
		check := func(want string, options ...grpc.CallOption) {
			ctx, cancel := context.WithTimeout(w.Context(), time.Minute)
			defer cancel()
			_, err := healthpb.NewHealthClient(w.connect()).Check(ctx, nil, options...)
			if err == nil || !strings.Contains(err.Error(), want) {
				w.Errorf("got %v, want %q", err, want)
			}
		}
		check("Unavailable desc = last resolver error: produced zero addresses")
		w.register(1)
		w.expectCall(0, "a", slowDial)
		w.a.crash()
		check("Unavailable desc = last connection error")
		check("DeadlineExceeded", grpc.WaitForReady(true))
		w.a.restart()
		w.expectCall(0, "a", slowDial)
	})
}

// Unlike gRPC's own servers, some send GOAWAY without a warning, and so turn away calls in flight.
func TestCallsThatCrossAGoAwayEjectNothing(t *testing.T) {
	const inFlight = 10
	inWorld(t, "grpc", "", func(w *world) {
		w.register(1, 2)
		first := bufconn.Listen(1 << 14)
		next := w.a.listener.Swap(first)
		w.connect()
		var calls sync.WaitGroup
		for range inFlight {
			calls.Go(func() { w.expectCall(0, "a", 2*slowDial) })
		}

		c, err := first.Accept()
		w.check(err)
		defer c.Close()
		w.a.listener.Store(next)
		w.check(turnAway(c, inFlight))
		calls.Wait()
	})
}

// turnAway reads the headers of n calls from c, and then sends a GOAWAY that accepts none of them.
func turnAway(c net.Conn, n int) error {
	if _, err := io.ReadFull(c, make([]byte, len(http2.ClientPreface))); err != nil {
		return err
	}
	frames := http2.NewFramer(c, c)
	if err := frames.WriteSettings(); err != nil {
		return err
	}
	for n > 0 {
		f, err := frames.ReadFrame()
		if err != nil {
			return err
		}
		if f.Header().Type == http2.FrameHeaders {
			n--
		}
	}
	return frames.WriteGoAway(0, http2.ErrCodeNo, nil)
}
