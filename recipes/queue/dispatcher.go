package queue

import (
	"context"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/sdk"
)

// runDispatcher requeues items whose lease marker was deleted and assigns ready items to waiting
// consumers. It always returns an error, which is ErrRemoved if the consumer's marker is deleted.
func (c *Consumer) runDispatcher(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	q := c.q
	n, rev, err := c.sweep(ctx)
	if err != nil {
		return err
	}
	if n.delayed >= manyDelayed {
		c.spawn(func() { c.recheckDue(ctx, n) })
	}

	d := &dispatcher{Queue: q}
	if err := d.dispatch(ctx); err != nil {
		return err
	}
	// This key range covers the prefixes "marks/", "present/", "ready/" and "waiting/".
	end := sdk.PrefixEnd(q.key(waiting))
	for b, err := range q.client.Watch(ctx, q.key(marks), sdk.WithRange(end), sdk.WithRev(rev+1)) {
		if err == nil {
			err = d.handleEvents(ctx, b.Events, c.marker)
		}
		if err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

// handleEvents does the work that the events call for. own is the dispatcher's lease marker.
func (d *dispatcher) handleEvents(ctx context.Context, events []sdk.Event, own string) error {
	var orphans []orphanSpan
	for _, e := range events {
		switch key := e.KV.Key[len(d.prefix):]; {
		case strings.HasPrefix(key, ready), strings.HasPrefix(key, waiting), key == paused:
			d.recordEvent(e)
		case e.Type == sdk.Put, strings.HasPrefix(key, withdrawn):
		case key == marks+own:
			return ErrRemoved
		case strings.HasPrefix(key, marks):
			orphans = append(orphans, d.ownedBy(marks, key[len(marks):], e.KV.ModRevision))
		case strings.HasPrefix(key, present):
			orphans = append(orphans, d.ownedBy(present, key[len(present):], e.KV.ModRevision))
		}
	}

	if _, err := d.requeueSpans(ctx, orphans, anyMove); err != nil {
		return err
	}
	return d.dispatchKnown(ctx)
}

// recheckDelay is how long a new dispatcher waits before it searches for due items again. One that
// takes an item and leaves is spared that cost.
const recheckDelay = time.Second

// recheckDue requeues any due item that a new dispatcher's sweep has missed, and that its watch
// therefore never reports. n is the census of that sweep.
func (c *Consumer) recheckDue(ctx context.Context, n census) {
	if !retry.Sleep(ctx, recheckDelay) {
		return
	}
	if c.q.dueSearch.StartFull() {
		n = census{}
	}
	for unresolved(c.q.requeueDue(ctx, n)) && retry.Sleep(ctx, recheckDelay) {
	}
}
