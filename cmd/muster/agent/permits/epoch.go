package permits

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/sdk"
)

// contact is the result of a confirmation.
type contact int

const (
	reached contact = iota
	slow            // stored verdicts apply, but new questions are still asked
	lost
)

// Run keeps the epoch, the verdicts and the file up to date until ctx ends.
func (c *Cache) Run(ctx context.Context) {
	var wg sync.WaitGroup
	wg.Go(func() { c.refreshLoop(ctx) })
	wg.Go(func() { c.saveLoop(ctx) })
	c.confirmLoop(ctx)
	wg.Wait()
	if len(c.changed) > 0 {
		c.save()
	}
}

// confirmed returns the epoch, after a confirmation if one is due.
func (c *Cache) confirmed(ctx context.Context) (epoch *Epoch, cluster contact) {
	version := c.cfg.Version()
	c.mu.Lock()
	epoch, cluster = c.epoch, c.cluster
	round, due := c.round, version != c.version || cluster == reached && time.Since(c.asked) >= epochAge
	c.mu.Unlock()
	if !due {
		return epoch, cluster
	}
	limit := patience
	if epoch == nil {
		limit = askTimeout
	}
	wake(c.confirm)
	late := false
	select {
	case <-round:
	case <-ctx.Done():
	case <-time.After(limit):
		late = true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if late {
		c.cluster, c.version = max(c.cluster, slow), version // the next checks don't wait again
	}
	return c.epoch, c.cluster
}

func (c *Cache) confirmLoop(ctx context.Context) {
	if c.cfg.File == "" {
		select {
		case <-c.confirm:
		case <-ctx.Done():
		}
	}
	tick := time.NewTicker(epochAge)
	defer tick.Stop()
	for due := true; ctx.Err() == nil; {
		if due {
			c.confirmOnce(ctx)
		}
		select {
		case <-ctx.Done():
		case <-c.confirm:
			due = true
		case <-tick.C:
			version := c.cfg.Version()
			c.mu.Lock()
			due = c.cluster != reached || version != c.version || time.Since(c.asked) >= idleEpochAge
			c.mu.Unlock()
		}
	}
}

func (c *Cache) confirmOnce(ctx context.Context) {
	c.mu.Lock()
	defer close(c.round)
	c.round = make(chan struct{})
	c.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	version, began := c.cfg.Version(), time.Now()
	epoch, err := c.cfg.Epoch(ctx)

	c.mu.Lock()
	defer c.mu.Unlock()
	back := c.cluster != reached || c.asked.IsZero()
	c.asked, c.version, c.cluster = began, version, reached
	if err != nil {
		c.cluster = lost
		return
	}
	if c.epoch == nil || *c.epoch != epoch {
		c.epoch, back = &epoch, true
		wake(c.changed)
	}
	if back {
		wake(c.voided)
	}
	for id, r := range c.callers {
		if !epoch.UsersOn || strings.HasPrefix(id, tokenID) && time.Since(r.used) > tokenIdle {
			c.forgetLocked(id)
		}
	}
}

// refreshLoop repeats the questions that a new epoch has voided. Otherwise any change of a role would leave every idle caller without
// verdicts in the next outage.
func (c *Cache) refreshLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.voided:
		}
		if who := c.cfg.Default; who != nil && errors.Is(c.Check(ctx, who, c.cfg.Usual), sdk.ErrUnauthenticated) {
			c.cfg.Logger.Error("the cluster refuses the default user's name or password", "user", who.Name)
		}
		for {
			id, who, q := c.nextVoid()
			if who == nil || !decided(c.ask(ctx, askTimeout, id, who, q)) {
				break
			}
		}
	}
}

// nextVoid returns a question that needs a new verdict, or no caller.
func (c *Cache) nextVoid() (string, *Caller, Question) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, r := range c.callers {
		for q, v := range r.verdicts {
			if v.epoch != c.epoch && r.caller != nil {
				return id, r.caller, q
			}
		}
	}
	return "", nil, Question{}
}
