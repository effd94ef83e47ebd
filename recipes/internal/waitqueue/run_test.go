package waitqueue_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/sdk"
)

// openWithOutages returns a client, and a function that cuts it off for 40 s.
func openWithOutages(t *testing.T, m *membertest.Member) (*sdk.Client, func()) {
	network := new(membertest.Network)
	network.Set("m:1", m)
	c := must.Have(sdk.Open(t.Context(), sdk.Config{Endpoints: []string{"m:1"}, Dial: network.Dial}))(t)
	t.Cleanup(func() {
		// A deletion that Close interrupts pauses before its next attempt, when the fake clock has
		// stopped. Let those that the outage delayed finish first.
		<-time.After(10 * time.Second)
		c.Close()
	})
	return c, func() {
		network.Set("m:1", nil)
		<-time.After(40 * time.Second)
		network.Set("m:1", m)
	}
}

func requireNothingLeft(t *testing.T, c *sdk.Client) {
	t.Helper()
	if keys, leases := countKeys(t, c, "job"), must.Have(c.Leases(t.Context()))(t); keys != 0 || len(leases) != 0 {
		t.Errorf("%d keys and %d leases are left", keys, len(leases))
	}
}

func TestDoRunsEachFunctionOnceAcrossAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, outage := openWithOutages(t, membertest.Open(t))
		var inside, ran, lost atomic.Int32
		var calls sync.WaitGroup
		for range 8 {
			calls.Go(func() {
				err := lock.Do(t.Context(), c, "job", func(ctx context.Context, _ *lock.Lock) error {
					defer inside.Add(-1)
					if inside.Add(1) != 1 {
						t.Error("two functions run at once")
					}
					if ran.Add(1) == 1 {
						<-ctx.Done()
					}
					return nil
				})
				if errors.Is(err, lock.ErrNotHeld) {
					lost.Add(1)
				} else if err != nil {
					t.Error(err)
				}
			})
		}
		<-time.After(time.Second)
		outage()
		calls.Wait()
		if ran.Load() != 8 || lost.Load() != 1 {
			t.Errorf("%d functions ran and %d lost the lock; want 8 and 1", ran.Load(), lost.Load())
		}
		if keys := countKeys(t, c, "job"); keys != 0 {
			t.Errorf("%d keys are left", keys)
		}

		<-time.After(1100 * time.Millisecond) // the client keeps an empty lease for its next call
		requireNothingLeft(t, c)
	})
}

func TestRunCampaignsAgainAfterEachLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, outage := openWithOutages(t, membertest.Open(t))
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		elected, done := make(chan string), make(chan error)
		go func() {
			done <- election.Run(ctx, c, "job", nil, func(ctx context.Context, l *election.Leadership) error {
				elected <- l.Key()
				<-ctx.Done()
				return ctx.Err()
			})
		}()
		must.Have(c.Delete(ctx, <-elected))(t)
		<-elected
		outage()
		<-elected
		cancel()
		if err := <-done; !errors.Is(err, context.Canceled) {
			t.Errorf("got %v; want context.Canceled", err)
		}
		requireNothingLeft(t, c)
	})
}

func TestDoAndRunReleaseOnPanicAndReportPermanentErrors(t *testing.T) {
	for name, run := range map[string]func(context.Context, *sdk.Client, func() error) error{
		"Do": func(ctx context.Context, c *sdk.Client, fn func() error) error {
			return lock.Do(ctx, c, "job", func(context.Context, *lock.Lock) error { return fn() })
		},
		"Run": func(ctx context.Context, c *sdk.Client, fn func() error) error {
			return election.Run(ctx, c, "job", nil, func(context.Context, *election.Leadership) error { return fn() })
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := membertest.Open(t)
				root, failure := m.EnableAuth(t, "app"), errors.New("failure")
				if err := run(t.Context(), root, func() error { return failure }); !errors.Is(err, failure) {
					t.Errorf("got %v; want the function's error", err)
				}
				if err := run(t.Context(), m.Login(t, "app"), nil); !errors.Is(err, sdk.ErrPermissionDenied) {
					t.Errorf("got %v; want ErrPermissionDenied", err)
				}
				defer requireNothingLeft(t, root)
				defer func() {
					if recover() == nil {
						t.Error("the panic was swallowed")
					}
				}()
				_ = run(t.Context(), root, func() error { panic(failure) })
			})
		})
	}
}

func TestDoAndRunNoticeALossInAShortHold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := membertest.Open(t).Client(t)
		err := lock.Do(t.Context(), c, "job", func(ctx context.Context, l *lock.Lock) error {
			_, err := c.Delete(ctx, l.Key())
			return err
		})
		if !errors.Is(err, lock.ErrNotHeld) {
			t.Errorf("Do returned %v; want ErrNotHeld", err)
		}
		terms := 0
		err = election.Run(t.Context(), c, "job", nil, func(ctx context.Context, l *election.Leadership) error {
			if terms++; terms == 1 {
				must.Have(c.Delete(ctx, l.Key()))(t)
			}
			return nil
		})
		if err != nil || terms != 2 {
			t.Errorf("Run returned %v after %d terms; want nil after 2", err, terms)
		}
		requireNothingLeft(t, c)
	})
}

func TestDoNoticesALossBeforeItsFunctionUnlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := membertest.Open(t).Client(t)
		for _, want := range []error{nil, lock.ErrNotHeld} {
			err := lock.Do(t.Context(), c, "job", func(ctx context.Context, l *lock.Lock) error {
				if want != nil {
					must.Have(c.Delete(ctx, l.Key()))(t)
				}
				return errors.Join(l.Unlock(t.Context()), l.Unlock(t.Context()))
			})
			if !errors.Is(err, want) {
				t.Errorf("Do returned %v; want %v", err, want)
			}
		}
	})
}
