package outcome

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/sdk"
)

// disableJitter makes every delay its maximum.
func disableJitter(t *testing.T) {
	old := random
	random = func() float64 { return 1 }
	t.Cleanup(func() { random = old })
}

func TestFinalizerRetriesUntilDone(t *testing.T) {
	disableJitter(t)
	passing := slices.Repeat([]error{sdk.ErrUnavailable, sdk.ErrNoLeader, sdk.ErrUnknownOutcome, sdk.ErrTooManyRequests}, 2)
	synctest.Test(t, func(t *testing.T) {
		var d Finalizer
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		for _, last := range []error{nil, sdk.ErrNoSpace, Permanent(sdk.ErrUnknownOutcome)} {
			began, answers := time.Now(), append(slices.Clone(passing), last)
			err := d.Do(ended, nil, func(ctx context.Context) (err error) {
				err, answers = answers[0], answers[1:]
				return errors.Join(err, ctx.Err())
			})
			if !errors.Is(err, context.Canceled) || time.Since(began) != time.Second {
				t.Errorf("the canceled caller got %v after %v", err, time.Since(began))
			}
			if err := d.Do(t.Context(), nil, nil); !errors.Is(err, last) || time.Since(began) != 3260*time.Millisecond {
				t.Errorf("the next caller: %v after %v; want %v", err, time.Since(began), last)
			}
		}
		if err := d.Do(ended, ended.Done(), func(context.Context) error { return sdk.ErrNoLeader }); !errors.Is(err, sdk.ErrNoLeader) {
			t.Errorf("when all is over: %v", err)
		}
	})
}

func TestDefaultTimeoutAppliesOnlyWithoutDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		long, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for _, tc := range []struct {
			ctx   context.Context
			end   time.Duration
			cause error
		}{{t.Context(), 5 * time.Second, sdk.ErrUnavailable}, {long, time.Minute, context.DeadlineExceeded}} {
			ctx, cancel := WithDefaultTimeout(tc.ctx)
			<-ctx.Done()
			cancel()
			if time.Since(began) != tc.end || !errors.Is(context.Cause(ctx), tc.cause) {
				t.Errorf("%v after %v; want %v after %v", context.Cause(ctx), time.Since(began), tc.cause, tc.end)
			}
		}
	})
}
