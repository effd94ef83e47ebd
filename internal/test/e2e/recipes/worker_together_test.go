package recipes

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/recipes/barrier"
	"github.com/musterhq/muster/recipes/counter"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/recipes/group"
	"github.com/musterhq/muster/sdk"
)

// Besides using its own lock, election or semaphore, every client runs the shared activities in
// this file. Each activity has its own goroutine.
const (
	counterKey  = "line/counter"
	barrierKey  = "line/barrier"
	groupKey    = "line/group"
	partySize   = 3 // the double barrier's size, less than the number of clients
	electionKey = "line/election"
)

func (w *worker) together() []turn { return []turn{w.adder(), w.meet, w.join, w.job(), w.publish()} }

// adder returns a worker action that increments the counter. It creates one Counter per session.
func (w *worker) adder() turn {
	var own *counter.Counter
	var of *sdk.Session
	return func(ctx context.Context, who string, _ bool) error {
		s, err := w.currentSession(ctx)
		if err != nil {
			return err
		}
		if s != of {
			own, of = counter.New(s, counterKey), s
		}
		sum, err := own.Add(ctx, 1)
		switch {
		case err == nil:
			w.report(recipeEvent{Event: "added", Who: who, At: clock(), Token: sum})
			harness.Pause(time.Duration(rand.IntN(20)) * time.Millisecond)
		case errors.Is(err, sdk.ErrUnknownOutcome):
			w.report(recipeEvent{Event: "perhaps added", Who: who, At: clock(), Err: err.Error()})
		}
		return err
	}
}

// meet passes through the double barrier. It gives up once the faults have stopped, because too few
// other clients may then remain to open the barrier.
func (w *worker) meet(ctx context.Context, _ string, _ bool) error {
	s, err := w.currentSession(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(w.calm, cancel)()
	in, err := barrier.NewDouble(s, barrierKey, partySize).Enter(ctx)
	if w.calm.Err() != nil && errors.Is(err, context.Canceled) {
		return nil
	}
	if err != nil {
		return err
	}
	leaving, cancel := context.WithTimeout(context.Background(), harness.SettleTime)
	defer cancel()
	if err := in.Leave(leaving); err != nil && !errors.Is(err, barrier.ErrBroken) {
		return err
	}
	return nil
}

// join joins the group for a short time.
func (w *worker) join(ctx context.Context, who string, _ bool) error {
	s, err := w.currentSession(ctx)
	if err != nil {
		return err
	}
	m, err := group.New(w.client, groupKey).Join(ctx, s, []byte(who))
	if err != nil {
		return err
	}
	harness.Pause(time.Duration(rand.IntN(50)) * time.Millisecond)
	leaving, cancel := context.WithTimeout(context.Background(), harness.SettleTime)
	defer cancel()
	return m.Leave(leaving)
}

// observe checks that the observed election leaders and group views never go back in time.
func (w *worker) observe(ctx context.Context) {
	var leader, view int64
	check := func(what string, last *int64, next int64) {
		if next < *last {
			w.report(recipeEvent{Event: "went back", Who: w.Name, At: clock(), Token: next, Err: fmt.Sprintf("%s after %d", what, *last)})
		}
		*last = next
	}
	for ctx.Err() == nil {
		once, cancel := context.WithTimeout(ctx, time.Duration(rand.IntN(int(time.Second))))
		for ev, err := range election.NewObserver(w.client, electionKey).Observe(once) {
			if err == nil && ev.Leader != nil {
				check("leader", &leader, ev.Leader.Token.Revision)
			}
		}
		cancel()
		once, cancel = context.WithTimeout(ctx, time.Duration(rand.IntN(int(time.Second))))
		for v, err := range group.New(w.client, groupKey).Watch(once) {
			if err == nil {
				check("view", &view, v.Revision)
			}
		}
		cancel()
	}
}
