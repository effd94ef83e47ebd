// Package poll is the loop with which tests wait for a condition. It imports nothing of the
// product, so the tests of any package can use it. Tests that wait for other processes use it
// through cluster.Poll and cluster.Eventually.
package poll

import (
	"context"
	"time"
)

// Every calls try until it returns nil, with pauses of interval. If the timeout expires first,
// Every returns the last error of try.
func Every(timeout, interval time.Duration, try func() error) error {
	return Backoff(context.Background(), timeout, interval, interval, try)
}

// Backoff is like Every, but also stops when ctx ends. Its pauses grow from interval to a tenth of
// the time waited so far, up to limit.
func Backoff(ctx context.Context, timeout, interval, limit time.Duration, try func() error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for began := time.Now(); ; {
		err := try()
		if err == nil {
			return nil
		}
		select {
		case <-time.After(max(interval, min(time.Since(began)/10, limit))):
		case <-ctx.Done():
			return err
		}
	}
}
