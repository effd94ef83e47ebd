package discovery

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/registry"
)

// checkPause is the time between two calls of a check. It is shorter than an agent's interval,
// because the call needs no connection.
const checkPause = time.Second

// followCheck registers the instance as starting, and reports its health until ctx ends.
func (s *service) followCheck(ctx context.Context) error {
	if err := s.announceStart(ctx); err != nil {
		return err
	}

	tried := time.Now()
	started, status := false, StatusUnknown
	contrary := 0 // results in a row that contradict the status
	for failure := range checkResults(ctx, s.check) {
		if s.announcement == nil {
			var err error
			if failure == nil {
				err = s.announce(ctx, StateUp)
			} else if time.Since(tried) >= maxAnnounceBackoff {
				tried, err = time.Now(), s.announceStart(ctx)
			}
			if err != nil {
				return err
			}
			if s.announcement == nil {
				continue
			}
		}

		result, reason, needed := StatusPassing, "", registry.DefaultRise
		if failure != nil {
			result, reason, needed = StatusCritical, failure.Error(), registry.DefaultFall
		}
		if result == status {
			contrary = 0
			continue
		}
		if contrary++; started && contrary < needed {
			continue
		}
		started, status, contrary = started || failure == nil, result, 0
		s.report(ctx, started, status, reason)
	}
	return nil
}

// announceStart registers the instance as starting, unless its ID is taken. A starting instance
// cannot take over the record of an earlier process, such as one that has just crashed.
func (s *service) announceStart(ctx context.Context) error {
	if err := s.announce(ctx, StateStarting); !errors.Is(err, ErrConflict) {
		return err
	}
	return nil
}

// report writes the instance's health, together with the end of its start.
func (s *service) report(ctx context.Context, started bool, status Status, reason string) {
	a := s.announcement
	if started {
		a.mu.Lock()
		a.mu.reg.Instance.State = registry.StateUp
		a.mu.Unlock()
	}
	ctx, cancel := context.WithTimeout(ctx, registryTimeout)
	defer cancel()
	_ = a.Report(ctx, status, reason) // a failed write is repeated in the background
}

// checkResults calls check until ctx ends, and yields each result. A call that ignores its context
// yields an error for each timeout that it lasts.
func checkResults(ctx context.Context, check func(context.Context) error) iter.Seq[error] {
	return func(yield func(error) bool) {
		result, calling := make(chan error, 1), false
		for {
			limited, cancel := context.WithTimeout(ctx, registry.DefaultCheckTimeout)
			overdue := calling
			if !calling {
				calling = true
				go func() { result <- check(limited) }()
			}
			var err error
			select {
			case err = <-result:
				calling = false
			case <-limited.Done():
				err = fmt.Errorf("the check did not return within %v", registry.DefaultCheckTimeout)
			}
			cancel()
			if overdue && !calling {
				continue // this call has already counted as failed
			}

			if ctx.Err() != nil || !yield(err) || !retry.Sleep(ctx, checkPause) {
				return
			}
		}
	}
}
