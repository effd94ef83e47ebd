package outcome

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/sdk"
)

func TestRetry(t *testing.T) {
	for name, c := range map[string]struct {
		results []error // errors of successive attempts; the last one repeats
		want    []error
		took    time.Duration // the retries must take at least this long
	}{
		"outage ends":        {results: []error{sdk.ErrUnavailable, sdk.ErrNoLeader, sdk.ErrUnknownOutcome, nil}},
		"outage lasts":       {[]error{sdk.ErrUnavailable}, []error{sdk.ErrUnavailable, context.DeadlineExceeded}, time.Minute},
		"wrong password":     {[]error{sdk.ErrUnauthenticated, nil}, []error{sdk.ErrUnauthenticated}, 0},
		"denied after doubt": {[]error{sdk.ErrUnknownOutcome, sdk.ErrPermissionDenied, nil}, []error{sdk.ErrUnknownOutcome, sdk.ErrPermissionDenied}, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			start, calls := time.Now(), 0
			_, err := Retry(ctx, func() (int, error) {
				calls++
				return 0, c.results[min(calls, len(c.results))-1]
			})
			if (err == nil) != (c.want == nil) || time.Since(start) < c.took {
				t.Errorf("%s: got %v after %v; want %v after %v", name, err, time.Since(start), c.want, c.took)
			}
			for _, want := range c.want {
				if !errors.Is(err, want) {
					t.Errorf("%s: got %v; want %v", name, err, want)
				}
			}
		})
	}
}
