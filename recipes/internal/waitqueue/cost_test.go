package waitqueue_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/sdk"
)

// writes matches the calls that add an entry to the log.
const writes = "Grant|Revoke|DeleteRange| put | del "

// doTurn calls lock.Do, and returns the lease of the holder's key. The function fn may be nil.
func doTurn(t *testing.T, c *sdk.Client, fn func(lease int64), opts ...lock.Option) (lease int64) {
	t.Helper()
	err := lock.Do(t.Context(), c, "job", func(ctx context.Context, _ *lock.Lock) error {
		lease = must.Have(c.Get(ctx, "job/", sdk.WithPrefix()))(t).KVs[0].Lease
		if fn != nil {
			fn(lease)
		}
		return nil
	}, opts...)
	if err != nil {
		t.Fatal(err)
	}
	return lease
}

func TestRepeatedCallsWriteTwiceAndLeaveNothing(t *testing.T) {
	for name, call := range map[string]func(context.Context, *sdk.Client) error{
		"Do": func(ctx context.Context, c *sdk.Client) error {
			return lock.Do(ctx, c, "job", func(context.Context, *lock.Lock) error { return nil })
		},
		"Do with Unlock": func(ctx context.Context, c *sdk.Client) error {
			return lock.Do(ctx, c, "job", func(ctx context.Context, l *lock.Lock) error { return l.Unlock(ctx) })
		},
		"Run": func(ctx context.Context, c *sdk.Client) error {
			return election.Run(ctx, c, "job", nil, func(context.Context, *election.Leadership) error { return nil })
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := membertest.Open(t)
				c, wire := recipetest.Wired(t, m.Dial)
				repeat := func(n int) {
					for range n {
						if err := call(t.Context(), c); err != nil {
							t.Fatal(err)
						}
					}
				}
				repeat(1)
				requireNothingLeft(t, c)
				repeat(1)
				wire.Count("")
				repeat(10)
				if n := wire.Count(writes + "|KeepAlive"); n != 20 {
					t.Errorf("10 calls made %d requests; want 20", n)
				}
				<-time.After(1100 * time.Millisecond)
				requireNothingLeft(t, c)
				repeat(3)
				c.Close()
				requireNothingLeft(t, m.Client(t))
			})
		})
	}
}

func TestPollingATakenLockGrantsNoLeases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		c, wire := recipetest.Wired(t, m.Dial)
		must.Have(lock.NewMutex(longSession(t, m.Client(t)), "job").Lock(t.Context()))(t)
		for range 10 {
			if err := lock.Do(t.Context(), c, "job", nil, lock.WithNoWait()); !errors.Is(err, lock.ErrLocked) {
				t.Fatalf("got %v; want ErrLocked", err)
			}
		}
		if n := wire.Count("Grant"); n != 2 {
			t.Errorf("got %d grants; want 2", n)
		}
	})
}

func TestASessionIsPassedOnOnlyIfItIsAsGoodAsNew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		other := m.Client(t)
		c, wire := recipetest.Wired(t, m.Dial)
		look := func(at func(*lock.Lock)) {
			err := lock.Do(t.Context(), c, "job", func(_ context.Context, l *lock.Lock) error { at(l); return nil })
			if err != nil {
				t.Fatal(err)
			}
		}
		for name, spoil := range map[string]func(idle int64){
			"attached key": func(int64) {
				doTurn(t, c, func(lease int64) {
					must.Have(other.Put(t.Context(), "job-data", nil, sdk.WithLease(lease)))(t)
				})
			},
			"key seen":     func(int64) { look(func(l *lock.Lock) { l.Key() }) },
			"session seen": func(int64) { look(func(l *lock.Lock) { hold.Session(l.Context()) }) },
			"failed release": func(int64) {
				doTurn(t, c, func(int64) { wire.At("DeleteRange", recipetest.Deny) })
			},
			"creation in doubt": func(int64) {
				wire.At("put job/", recipetest.LoseRequest)
				doTurn(t, c, nil)
			},
			"key named after the lease": func(int64) { doTurn(t, c, nil, lock.WithSessionKey()) },
			"revoked while idle": func(idle int64) {
				if err := other.Revoke(t.Context(), idle); err != nil {
					t.Fatal(err)
				}
			},
		} {
			doTurn(t, c, nil)
			idle := doTurn(t, c, nil)
			spoil(idle)
			keys, leases := countKeys(t, c, "job"), must.Have(c.Leases(t.Context()))(t)
			if keys != 0 || len(leases) != 0 {
				t.Errorf("%s: %d keys and %d leases are left", name, keys, len(leases))
			}
			if doTurn(t, c, nil) == idle {
				t.Errorf("%s: the lease was used again", name)
			}
		}
	})
}

func TestACallHasItsOwnTTLAndValues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := membertest.Open(t).Client(t)
		type key int
		for i := range key(4) {
			ctx := context.WithValue(t.Context(), i, true)
			err := lock.Do(ctx, c, "job", func(_ context.Context, l *lock.Lock) error {
				if own, earlier := l.Context().Value(i), l.Context().Value(i-1); own == nil || earlier != nil {
					t.Errorf("call %d sees %v as its value and %v as the previous call's", i, own, earlier)
				}
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
		}
		doTurn(t, c, func(lease int64) {
			if got := must.Have(c.TimeToLive(t.Context(), lease, false))(t).Granted; got != 3*time.Second {
				t.Errorf("got a TTL of %v; want 3s", got)
			}
		}, lock.WithTTL(3*time.Second))
	})
}

func TestATurnAfterAShortWaitTakesTwoWritesAndOneRead(t *testing.T) {
	for _, ttl := range []time.Duration{10 * time.Second, 30 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			c, wire := recipetest.Wired(t, membertest.Open(t).Dial)
			s := recipetest.Session(t, c, sdk.WithTTL(ttl))
			wire.Count("")
			var contenders sync.WaitGroup
			for range 3 {
				contenders.Go(func() {
					for range 10 {
						p, err := waitqueue.Enter(t.Context(), waitqueue.Config{
							Session: s, Prefix: "job/", Strict: true, Park: true,
						})
						if err == nil {
							<-time.After(30 * time.Millisecond)
							err = p.Leave(t.Context())
						}
						if err != nil {
							t.Error(err)
						}
					}
				})
			}
			contenders.Wait()
			want := 90
			if ttl > 10*time.Second {
				want += 10 // the first waiters park
			}
			if n := wire.Count(writes + "|Txn|Range"); n > want {
				t.Errorf("TTL %v: 30 turns took %d reads and writes; want at most %d", ttl, n, want)
			}
		})
	}
}

func TestACallBeginsWithNearlyItsWholeTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, wire := recipetest.Wired(t, membertest.Open(t).Dial)
		for i := range 20 {
			doTurn(t, c, func(lease int64) {
				// The remaining time is rounded down to a second.
				if left := must.Have(c.TimeToLive(t.Context(), lease, false))(t).Remaining; left < 9*time.Second {
					t.Errorf("call %d begins with %v of 10s", i, left)
				}
			})
			<-time.After(300 * time.Millisecond)
		}
		if n := wire.Count("Grant"); n != 2 {
			t.Errorf("got %d grants; want 2", n)
		}
	})
}

func TestAWaiterParksLateOnlyIfItsTTLIsShortOrTheLockIsBusy(t *testing.T) {
	const ms = time.Millisecond
	for name, tc := range map[string]struct {
		ttl     time.Duration
		earlier string        // a lock that the client was granted before
		waited  time.Duration // how long it waited for that lock
		ago     time.Duration
		late    bool
	}{
		"default TTL":        {ttl: 10 * time.Second, late: true},
		"long TTL":           {ttl: 11 * time.Second},
		"after a short wait": {30 * time.Second, "job", 100 * ms, time.Second, true},
		"busy, and long TTL": {time.Minute, "job", 100 * ms, time.Second, false},
		"after no wait":      {30 * time.Second, "job", 0, 0, false},
		"after a long wait":  {30 * time.Second, "job", 2 * time.Second, 0, false},
		"long after a wait":  {30 * time.Second, "job", 100 * ms, 3 * time.Second, false},
		"after another lock": {30 * time.Second, "other", 100 * ms, 0, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := membertest.Open(t)
			c, holder := m.Client(t), longSession(t, m.Client(t))
			s := recipetest.Session(t, c, sdk.WithTTL(tc.ttl))
			// turn lets s take a turn after the holder, who calls meanwhile before it releases the lock.
			turn := func(name string, meanwhile func()) {
				held := must.Have(lock.NewMutex(holder, name).Lock(t.Context()))(t)
				done := make(chan error)
				go func() {
					l, err := lock.NewMutex(s, name).Lock(t.Context())
					if err == nil {
						err = l.Unlock(t.Context())
					}
					done <- err
				}()
				meanwhile()
				if err := errors.Join(held.Unlock(t.Context()), <-done); err != nil {
					t.Error(err)
				}
			}
			if tc.waited > 0 {
				turn(tc.earlier, func() { <-time.After(tc.waited) })
			} else if tc.earlier != "" {
				if err := must.Have(lock.NewMutex(s, tc.earlier).Lock(t.Context()))(t).Unlock(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			<-time.After(tc.ago)
			parkedAfter := func(d time.Duration) bool {
				<-time.After(d)
				return len(must.Have(c.TimeToLive(t.Context(), s.Lease(), true))(t).Keys) == 0
			}
			turn("job", func() {
				if early, late := parkedAfter(30*ms), parkedAfter(time.Second); early == tc.late || !late {
					t.Errorf("%s: parked after 30 ms: %t, after a second: %t", name, early, late)
				}
			})
			synctest.Wait() // wait until the short lease is revoked
		})
	}
}
