package settings

import (
	"context"
	"sync"
	"time"

	"github.com/musterhq/muster/cmd/internal/support/calltimeout"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/base/saturate"
	"github.com/musterhq/muster/sdk"
)

// A StepError reports the object at which Apply stopped.
type StepError struct {
	Section, Name string
	Err           error
}

func (e *StepError) Error() string { return e.Section + ": " + e.Name + ": " + e.Err.Error() }
func (e *StepError) Unwrap() error { return e.Err }

// Apply makes the changes of a plan without refusals. After each step, it calls progress with the number
// of steps that are done.
func (c Cluster) Apply(ctx context.Context, p *Plan, progress func(done int)) error {
	if err := p.Refusal(); err != nil {
		return err
	}

	var mu sync.Mutex
	done := 0
	for at, steps := range p.steps {
		limit, writesKeys := 1, phase(at) == setKeys || phase(at) == deleteKeys
		if writesKeys {
			limit = maxRequests
		}
		err := forEach(ctx, len(steps), limit, func(i int) error {
			began := time.Now()
			if err := c.persist(ctx, steps[i].do); err != nil {
				return &StepError{steps[i].section, steps[i].name, err}
			}
			if !writesKeys {
				// The members repeat the writes that a change of rights overtakes. Let those commit.
				retry.Sleep(ctx, min(time.Since(began), time.Second))
			}

			mu.Lock()
			defer mu.Unlock()
			done++
			progress(done)
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// persist repeats a step through a short outage, such as an election.
func (c Cluster) persist(ctx context.Context, do func(context.Context) error) error {
	backoff := retry.Jittered(50*time.Millisecond, time.Second)
	for deadline := time.Now().Add(saturate.Mul(6, c.Timeout)); ; {
		attempt, cancel := calltimeout.Context(ctx, c.Timeout)
		err := do(attempt)
		cancel()
		if !sdk.IsTransient(err) || time.Now().After(deadline) || !backoff.Wait(ctx) {
			return err
		}
	}
}
