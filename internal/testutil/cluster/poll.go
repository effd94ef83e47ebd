package cluster

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/poll"
)

// maxPollInterval limits how far Poll slows down. During a long wait, fast polling would take CPU
// time from the processes that are being waited for.
const maxPollInterval = 250 * time.Millisecond

// Poll calls try until it returns nil, with pauses that start at interval. If the timeout expires
// or ctx ends first, Poll returns the last error of try.
func Poll(ctx context.Context, timeout, interval time.Duration, try func() error) error {
	return poll.Backoff(ctx, timeout, interval, maxPollInterval, try)
}

// PollWhileAlive is like Poll, but returns an error as soon as one of the daemons has crashed.
func PollWhileAlive(ctx context.Context, timeout, interval time.Duration, daemons []*Daemon, try func() error) error {
	var crash error
	err := Poll(ctx, timeout, interval, func() error {
		for _, d := range daemons {
			if crash = d.Crashed(); crash != nil {
				return nil
			}
		}
		return try()
	})
	return errors.Join(crash, err)
}

// Eventually polls cond until it returns true, and fails the test if the timeout expires first.
// It also works in cleanup functions, after the test's context has ended.
func Eventually(tb testing.TB, timeout, interval time.Duration, what string, cond func() bool) {
	tb.Helper()
	err := Poll(context.Background(), timeout, interval, func() error {
		if cond() {
			return nil
		}
		return errors.New(what)
	})
	if err != nil {
		tb.Fatalf("condition not met within %v: %v", timeout, err)
	}
}
