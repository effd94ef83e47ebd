package cluster

import (
	"context"
	"errors"
	"testing"
	"time"
)

// Poll calls try at once and then at every interval, until it returns nil. If the timeout expires
// or ctx ends first, Poll returns the last error of try.
func Poll(ctx context.Context, timeout, interval time.Duration, try func() error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		err := try()
		if err == nil {
			return nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return err
		}
	}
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
