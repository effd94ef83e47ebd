package httpapi

import (
	"context"
	"errors"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/recipes/queue"
)

// This file serves the operations with which an operator sees and steers a queue's work.

type listedItem struct {
	State string    `json:"state" doc:"One of ready, delayed, claimed and dead."`
	Due   time.Time `json:"due,omitzero" doc:"When a delayed item becomes ready."`
	deadLetter
}

type listedItems struct {
	Items []listedItem `json:"items"`
	Next  string       `json:"next,omitempty" doc:"Set if there are more items. Pass it as the parameter after."`
}

type itemChange struct {
	Changed bool   `json:"changed" doc:"False if there was nothing to do."`
	State   string `json:"state,omitempty" doc:"The state in which the item was found. Absent if it was gone."`
}

type queuePause struct {
	By     string    `json:"by"`
	Reason string    `json:"reason"`
	Since  time.Time `json:"since,omitzero"`
}

func pauseOf(p *queue.Pause) *queuePause {
	if p == nil {
		return nil
	}
	return &queuePause{p.By, p.Reason, p.Since.UTC()}
}

func (c *call) listItems(ctx context.Context) error {
	states := []queue.State{queue.StateReady, queue.StateDelayed, queue.StateClaimed, queue.StateDead}
	if chosen := queue.State(c.query.Get(itemState.name)); slices.Contains(states, chosen) {
		states = []queue.State{chosen}
	} else if chosen != "" && chosen != "all" {
		return httpx.Errorf(http.StatusBadRequest,
			"state=%.100q: expected ready, delayed, claimed, dead or all", chosen)
	}

	page := listedItems{Items: []listedItem{}}
	var err error
	page.Next, err = c.readPage(c.queue().Items(ctx, c.query.Get(after.name), states...),
		func(e queue.Entry, preview deadLetter) {
			page.Items = append(page.Items, listedItem{string(e.State), e.Due.UTC(), preview})
		})
	return c.respond(page, err)
}

var errClaimed = httpx.Errorf(http.StatusConflict,
	"a worker has claimed the item: wait until its attempt has ended, or stop that worker")

func (c *call) cancelItem(ctx context.Context) error {
	id := c.q.PathValue("id")
	found, err := c.queue().Cancel(ctx, id)
	if errors.Is(err, queue.ErrClaimed) {
		return errClaimed
	}
	return c.respond(itemChange{found[id] != "", string(found[id])}, err)
}

func (c *call) expediteItem(ctx context.Context) error {
	id := c.q.PathValue("id")
	found, err := c.queue().Expedite(ctx, id)
	if found[id] == queue.StateClaimed {
		return errClaimed
	}
	return c.respond(itemChange{found[id] == queue.StateDelayed, string(found[id])}, err)
}

func (c *call) pause(ctx context.Context) error {
	p := queue.Pause{By: c.query.Get(pauseAuthor.name), Reason: c.query.Get(pauseReason.name)}
	if p.By == "" {
		p.By, _, _ = net.SplitHostPort(c.q.RemoteAddr)
	}

	q := c.queue()
	if err := q.Pause(ctx, p.By, p.Reason); err != nil {
		return err
	}
	if stored, _ := q.Paused(ctx); stored != nil { // the pause has succeeded, even if this read fails
		p.Since = stored.Since
	}
	return c.respond(pauseOf(&p), nil)
}

func (c *call) resume(ctx context.Context) error {
	_, err := c.queue().Unpause(ctx)
	return c.respond(nil, err)
}
