package waitqueue_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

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
	err := lock.Do(t.Context(), c, "job", func(ctx context.Context, l *lock.Lock) error {
		lease = must.Have(c.Get(ctx, l.Key()))(t).KVs[0].Lease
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
				if n := wire.Count(writes); n != 20 {
					t.Errorf("10 calls made %d writes; want 20", n)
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
		for name, spoil := range map[string]func(idle int64){
			"attached key": func(int64) {
				doTurn(t, c, func(lease int64) {
					must.Have(other.Put(t.Context(), "job-data", nil, sdk.WithLease(lease)))(t)
				})
			},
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
	for _, ttl := range []time.Duration{10 * time.Second, time.Minute} {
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
			if n := wire.Count(writes + "|Txn|Range"); n > 90 {
				t.Errorf("TTL %v: 30 turns took %d reads and writes; want at most 90", ttl, n)
			}
		})
	}
}

func TestAWaiterWithALongTTLIsParkedEarly(t *testing.T) {
	for ttl, life := range map[time.Duration]time.Duration{
		10 * time.Second: time.Second, time.Minute: 200 * time.Millisecond, time.Hour: 30 * time.Millisecond,
	} {
		synctest.Test(t, func(t *testing.T) {
			c := membertest.Open(t).Client(t)
			held := must.Have(lock.NewMutex(longSession(t, c), "job").Lock(t.Context()))(t)
			s := recipetest.Session(t, c, sdk.WithTTL(ttl))
			done := make(chan error)
			go func() { _, err := lock.NewMutex(s, "job").Lock(t.Context()); done <- err }()
			<-time.After(life)
			if keys := must.Have(c.TimeToLive(t.Context(), s.Lease(), true))(t).Keys; len(keys) != 0 {
				t.Errorf("TTL %v: %q is still on the session's lease after %v", ttl, keys, life)
			}
			if err := errors.Join(held.Unlock(t.Context()), <-done); err != nil {
				t.Error(err)
			}
			synctest.Wait() // wait until the short lease is revoked
		})
	}
}
