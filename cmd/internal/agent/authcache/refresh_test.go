package authcache

import (
	"context"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/sdk"
)

func TestVerdictsFromTheFileAreRenewedOnlyForCallersThatReturned(t *testing.T) {
	for returned, want := range map[bool]error{true: nil, false: sdk.ErrUnavailable} {
		inWorld(t, func(t *testing.T, w *world) {
			w.expect(t, "t0", "/a", nil)
			w.restart(t)
			if returned {
				w.expect(t, "t0", "/a", nil)
			}
			w.do(func() { w.roles.Revision++ })
			<-time.After(2 * maxIdleEpochAge)
			w.do(func() { w.disconnected = true })
			w.restart(t)
			w.expect(t, "t0", "/a", want)
		})
	}
}

func TestAnInterruptedRenewalContinuesAfterTheOutage(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		caller, requests := w.caller("t0"), 0
		ask := caller.Ask
		caller.Ask = func(ctx context.Context, q Question) error {
			w.state.Lock()
			if requests++; requests == 2 {
				w.disconnected = true
			}
			w.state.Unlock()
			return ask(ctx, q)
		}
		if err := w.Check(t.Context(), caller, Question{Key: "/a"}); err != nil {
			t.Fatal(err)
		}
		w.do(func() { w.roles.Revision++ })
		<-time.After(time.Minute)
		w.do(func() { w.disconnected = false })
		<-time.After(2 * time.Second)
		w.do(func() { w.disconnected = true })
		<-time.After(time.Minute)
		w.expect(t, "t0", "/a", nil)
	})
}

func TestTheFirstCheckWaitsForASlowCluster(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.do(func() { w.disconnected = true })
		w.stop()
		os.Remove(w.file)
		w.restart(t)
		time.AfterFunc(3*fallbackTimeout, func() { w.state.Lock(); defer w.state.Unlock(); w.disconnected = false })
		w.expect(t, "t0", "/a", nil)
	})
}

func TestAFailedConfirmationIsRepeatedEverySecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		c := New(Config{Logger: slog.New(slog.DiscardHandler), Version: func() int64 { return 0 }, AuthStatus: func(context.Context) (*pb.AuthStatusResponse, error) {
			calls.Add(1)
			return nil, sdk.ErrNoLeader
		}})
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { c.Run(ctx) })
		defer wg.Wait()
		defer cancel()
		<-time.After(time.Minute)
		if calls.Load() != 0 {
			t.Fatal("a cache without a file contacted the cluster before its first check")
		}
		if c.Check(ctx, &Caller{}, Question{}) == nil {
			t.Error("a check without an epoch succeeded")
		}
		<-time.After(10*maxEpochAge + maxEpochAge/2)
		if calls.Load() != 11 {
			t.Errorf("%d confirmations in 10 s; want 11", calls.Load())
		}
	})
}

func TestAnOutageSoonAfterAPushedEpoch(t *testing.T) {
	for _, delay := range []time.Duration{0, maxEpochAge + time.Millisecond} {
		inWorld(t, func(t *testing.T, w *world) {
			w.do(func() { w.pushes, w.roles.reads["t1"] = true, "/b" })
			w.expect(t, "t0", "/a", nil)
			w.expect(t, "t1", "/b", nil)
			w.do(func() { w.roles.Revision++; w.roles.reads["t1"] = "/c" })
			<-time.After(delay)
			w.do(func() { w.disconnected = true })
			for range 2 {
				<-time.After(2 * maxIdleEpochAge)
				w.expect(t, "default", "/a", nil)
				w.expect(t, "t0", "/a", nil)
				if delay > 0 {
					w.expect(t, "t1", "/b", sdk.ErrPermissionDenied)
				}
				w.restart(t)
			}
		})
	}
}

func TestAPushedRevocationAppliesToTheNextCheck(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.do(func() { w.pushes = true })
		w.expect(t, "t0", "/a", nil)
		w.do(func() { w.roles.Revision++; w.roles.reads["t0"] = "/b" })
		w.expect(t, "t0", "/a", sdk.ErrPermissionDenied)
		w.do(func() { w.disconnected = true })
		<-time.After(time.Minute)
		w.expect(t, "t0", "/a", sdk.ErrPermissionDenied)
	})
}
