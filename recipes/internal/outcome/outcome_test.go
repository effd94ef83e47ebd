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

func TestErrorAfterUnknownOutcomeStaysUnknown(t *testing.T) {
	disableJitter(t)
	lost, busy := sdk.ErrUnknownOutcome, sdk.ErrTooManyRequests
	for _, tc := range []struct {
		answers []error // the errors that successive attempts return, up to the final attempt
		ms      int64
	}{
		{[]error{nil}, 0},
		{[]error{sdk.ErrUnavailable}, 0},
		{[]error{busy, nil}, 10},
		{[]error{busy, sdk.ErrNoSpace}, 10},
		{[]error{lost, busy, nil}, 30},
		{[]error{lost, busy, sdk.ErrNoSpace}, 30},
		{slices.Repeat([]error{busy}, 9), 2500},
		{append([]error{lost}, slices.Repeat([]error{busy}, 8)...), 2500},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 2500*time.Millisecond)
			defer cancel()
			began, calls, want := time.Now(), 0, slices.Contains(tc.answers, lost)
			n, doubt, err := Do(ctx, func() (int, error) {
				calls++
				return calls, tc.answers[calls-1]
			})
			if n != len(tc.answers) || doubt != want || !errors.Is(err, tc.answers[n-1]) || errors.Is(err, lost) != (want && err != nil) || time.Since(began).Milliseconds() != tc.ms {
				t.Errorf("%v: got %v, doubt %t, after %d calls and %v", tc.answers, err, doubt, n, time.Since(began))
			}
		})
	}
}
