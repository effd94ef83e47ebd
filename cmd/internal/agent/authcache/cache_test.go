package authcache

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/sdk"
)

// roles models the cluster's permissions: each valid token or user may read one prefix.
type roles struct {
	Epoch
	reads map[string]string
}

func (r roles) verdict(name, key string) error {
	switch prefix, valid := r.reads[name]; {
	case !r.Enabled:
	case !valid:
		return sdk.ErrUnauthenticated
	case !strings.HasPrefix(key, prefix):
		return sdk.ErrPermissionDenied
	}
	return nil
}

// world is a model cluster together with an agent's cache.
type world struct {
	*Cache
	file string
	stop func()

	state        sync.Mutex
	roles        roles
	disconnected bool
	written      int64
	pushes       bool         // the member pushes its epoch, which stays readable in an outage
	bound        historyid.ID // the history ID that the agent is bound to
}

func newWorld(t *testing.T) *world {
	w := &world{file: filepath.Join(t.TempDir(), "permits"), stop: func() {}}
	w.roles = roles{Epoch{Enabled: true}, map[string]string{"default": "/", "t0": "/a"}}
	w.restart(t)
	t.Cleanup(func() { w.stop() })
	return w
}

// do waits until the cache is idle and then calls f with w.state locked.
func (w *world) do(f func()) {
	synctest.Wait()
	w.state.Lock()
	defer w.state.Unlock()
	f()
}

// connect waits for a connection, as the SDK does.
func (w *world) connect(ctx context.Context) (roles, error) {
	for ; ctx.Err() == nil; <-time.After(100 * time.Millisecond) {
		w.state.Lock()
		r, cut := w.roles, w.disconnected
		w.state.Unlock()
		if !cut {
			return r, nil
		}
	}
	return roles{}, sdk.ErrUnavailable
}

func (w *world) authStatus(ctx context.Context) (*pb.AuthStatusResponse, error) {
	r, err := w.connect(ctx)
	return &pb.AuthStatusResponse{Header: &pb.ResponseHeader{}, Enabled: r.Enabled, AuthRevision: r.Revision}, err
}

func (w *world) caller(name string) *Caller {
	caller := &Caller{Token: name, Ask: func(ctx context.Context, q Question) error {
		r, err := w.connect(ctx)
		if err != nil {
			return err
		}
		return r.verdict(name, q.Key)
	}}
	if name == "default" {
		caller.Token, caller.Name, caller.Configured = "", name, true
	}
	return caller
}

func (w *world) restart(t *testing.T) {
	w.stop()
	w.Cache = New(Config{
		File: w.file, Logger: slog.New(slog.DiscardHandler), Default: w.caller("default"), Usual: Question{Key: "/"},
		AuthStatus: w.authStatus,
		Pushed: func() (Epoch, int64, bool) {
			w.state.Lock()
			defer w.state.Unlock()
			return w.roles.Epoch, w.written, w.pushes
		},
		History: func() historyid.ID { w.state.Lock(); defer w.state.Unlock(); return w.bound },
		Version: func() int64 { w.state.Lock(); defer w.state.Unlock(); return w.written },
	})
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { w.Run(ctx) })
	w.stop = func() { cancel(); wg.Wait() }
}

func (w *world) expect(t *testing.T, name, key string, want error) {
	t.Helper()
	if got := w.Check(t.Context(), w.caller(name), Question{Key: key}); !errors.Is(got, want) {
		t.Fatalf("%s reads %s: got %v, want %v", name, key, got, want)
	}
}

// While the cache can reach the cluster, every result must equal the cluster's decision as of the
// last write. During an outage the last known roles apply: the cache must keep allowing what it has
// allowed under those roles, and must allow nothing that they deny.
func TestVerdictsFollowTheModel(t *testing.T) {
	for seed := range uint64(10) {
		synctest.Test(t, func(t *testing.T) {
			w, random := newWorld(t), rand.New(rand.NewPCG(seed, 0))
			pick := func(from ...string) string { return from[random.IntN(len(from))] }
			given := map[string]bool{}
			for step := range 150 {
				name, key := pick("default", "t0", "t1"), pick("/", "/a", "/a/x", "/b")
				switch n := random.IntN(20); {
				case n == 0:
					w.restart(t)
				case n < 3:
					w.do(func() {
						if w.disconnected = !w.disconnected; !w.disconnected {
							w.written++
						}
					})
				case n < 6 && !w.disconnected:
					w.do(func() {
						w.roles = roles{Epoch{Enabled: random.IntN(6) > 0, Revision: w.roles.Revision + 1}, maps.Clone(w.roles.reads)}
						w.roles.reads[name] = pick("/", "/a", "/b")
						if n == 3 {
							delete(w.roles.reads, name)
						}
						w.written++
					})
					clear(given)
				case n == 6:
					<-time.After(7 * time.Second)
				}
				got, want := w.Check(t.Context(), w.caller(name), Question{Key: key}), w.roles.verdict(name, key)
				if !errors.Is(got, want) && (!w.disconnected || given[name+key] || !errors.Is(got, sdk.ErrUnavailable)) {
					t.Fatalf("seed %d, step %d, cut %v: %s reads %s: got %v, want %v", seed, step, w.disconnected, name, key, got, want)
				}
				given[name+key] = got == nil
			}
		})
	}
}

func TestIdleCallersKeepVerdictsAcrossRoleChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.expect(t, "t0", "/a", nil)
		w.do(func() { w.roles.Revision++ })
		<-time.After(10 * time.Second)
		w.do(func() { w.disconnected = true })
		<-time.After(10 * time.Minute)
		w.expect(t, "t0", "/a", nil)
		w.expect(t, "default", "/never/asked", nil)
	})
}

func TestExpiredAndIdleTokensStayInvalidInOutage(t *testing.T) {
	for _, shown := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t)
			w.expect(t, "t0", "/a", nil)
			w.do(func() { w.roles.reads = nil })
			<-time.After(10 * time.Second)
			if shown {
				w.expect(t, "t0", "/a", sdk.ErrUnauthenticated)
			} else {
				<-time.After(TokenIdle)
			}
			w.do(func() { w.disconnected = true })
			w.restart(t)
			w.expect(t, "t0", "/a", sdk.ErrUnavailable)
		})
	}
}

func TestADamagedFileAllowsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.do(func() { w.disconnected = true })
		w.stop()
		data, _ := os.ReadFile(w.file)
		os.WriteFile(w.file, bytes.Replace(data, []byte("users_on"), []byte("users_oo"), 1), 0o600)
		w.restart(t)
		w.expect(t, "default", "/", ErrUnknown)
	})
}

func TestDenialsAreBoundedAndDoNotEvictGrants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.expect(t, "t0", "/a", nil)
		for i := range maxVerdicts + 50 {
			w.expect(t, "t0", fmt.Sprint("/b", i), sdk.ErrPermissionDenied)
		}
		w.do(func() { w.disconnected = true })
		w.expect(t, "t0", "/a", nil)
		for id, verdicts := range w.snapshot().Callers {
			if len(verdicts) > maxVerdicts {
				t.Errorf("%s has %d verdicts", id, len(verdicts))
			}
		}
	})
}
