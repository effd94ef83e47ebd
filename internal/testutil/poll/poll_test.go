package poll_test

import (
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/testutil/poll"
)

func TestEveryKeepsItsIntervalAndReturnsTheLastError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		calls := 0
		err := poll.Every(time.Second, 3*time.Millisecond, func() error {
			calls++
			return io.EOF
		})
		if !errors.Is(err, io.EOF) || calls != 334 {
			t.Errorf("got %v after %d calls, want EOF after 334", err, calls)
		}
	})
}

func TestBackoffSlowsDownToItsLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var pause time.Duration
		last, calls := time.Now(), 0
		err := poll.Backoff(t.Context(), time.Hour, time.Millisecond, time.Second, func() error {
			pause, last = time.Since(last), time.Now()
			if calls++; calls < 200 {
				return io.EOF
			}
			return nil
		})
		if err != nil || pause != time.Second {
			t.Errorf("got %v and a last pause of %v, want no error and 1s", err, pause)
		}
	})
}
