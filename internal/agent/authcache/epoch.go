package authcache

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/historyid"
	"github.com/musterhq/muster/sdk"
)

// An Epoch is a version of a cluster's users, passwords and roles. Cached permissions are valid
// only in the epoch in which the cluster confirmed them.
type Epoch struct {
	Cluster  uint64 `json:"cluster"`
	Enabled  bool   `json:"users_on"` // whether authentication is enabled
	Revision uint64 `json:"revision"`
	// History is unknown if the cluster reports none, and in files of earlier releases.
	History historyid.ID `json:"history,omitzero"`
}

// ReadEpoch calls authStatus and returns the epoch and header of its response. If the result of
// history changes during the call, the response may belong to either history, so ReadEpoch retries.
func ReadEpoch(history func() historyid.ID, authStatus func() (*pb.AuthStatusResponse, error)) (Epoch, *pb.ResponseHeader, error) {
	for {
		before := history()
		r, err := authStatus()
		if err != nil {
			return Epoch{}, nil, err
		}
		if before == history() {
			return Epoch{r.GetHeader().GetClusterId(), r.GetEnabled(), r.GetAuthRevision(), before}, r.GetHeader(), nil
		}
	}
}

// contact is the result of a confirmation.
type contact int

const (
	reached contact = iota
	slow            // stored verdicts apply, but new questions are still asked
	lost
)

// position identifies a state of the copy. Revisions can repeat in a new history.
type position struct {
	history  historyid.ID
	revision int64
}

func (c *Cache) position() position { return position{c.cfg.History(), c.cfg.Version()} }

// epochLocked returns the epoch, or nil if there is none or it belongs to another history.
func (c *Cache) epochLocked(history historyid.ID) *Epoch {
	if c.epoch == nil || c.epoch.History.Conflicts(history) {
		return nil
	}
	return c.epoch
}

// Run keeps the epoch, the verdicts and the file up to date until ctx ends.
func (c *Cache) Run(ctx context.Context) {
	var wg sync.WaitGroup
	wg.Go(func() { c.refreshLoop(ctx) })
	wg.Go(func() { c.saveLoop(ctx) })
	c.confirmLoop(ctx)
	wg.Wait()
	if len(c.changed) > 0 {
		c.file.Save(c.stored())
	}
}

// confirmed returns the epoch, after a confirmation if one is due.
func (c *Cache) confirmed(ctx context.Context) (epoch *Epoch, cluster contact) {
	version := c.position()
	c.mu.Lock()
	epoch, cluster = c.epochLocked(version.history), c.cluster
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
	history := c.cfg.History()
	c.mu.Lock()
	defer c.mu.Unlock()
	if late {
		c.cluster, c.version = max(c.cluster, slow), version // the next checks don't wait again
	}
	return c.epochLocked(history), c.cluster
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
			version := c.position()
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
	version, began := c.position(), time.Now()
	epoch, err := c.cfg.Epoch(ctx)

	c.mu.Lock()
	defer c.mu.Unlock()
	back := c.cluster != reached || c.asked.IsZero()
	c.asked, c.version, c.cluster = began, version, reached
	if c.status.ConfirmErr = err; err != nil {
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
	for id, r := range c.callers.All() {
		if !epoch.Enabled || strings.HasPrefix(id, tokenID) && time.Since(r.used) > TokenIdle {
			c.forgetLocked(id)
		}
	}
}

// refreshLoop repeats the questions that a new epoch has voided. Otherwise any change of a role would leave every idle caller without
// verdicts in the next outage.
func (c *Cache) refreshLoop(ctx context.Context) {
	var retry <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.voided:
		case <-retry:
		}
		if retry = nil; !c.askDefault(ctx) {
			retry = time.After(defaultRetry)
		}
		c.refresh(ctx)
	}
}

// askDefault puts the default user's usual question to the cluster, and reports whether the cluster
// answered it. It ignores a stored verdict, which may have been given to another password.
func (c *Cache) askDefault(ctx context.Context) bool {
	who := c.cfg.Default
	if who == nil || !c.Status().UsersOn {
		return true
	}
	id := c.knownID(who)
	err := c.ask(ctx, askTimeout, id, who, c.cfg.Usual)
	if errors.Is(err, sdk.ErrUnauthenticated) {
		c.cfg.Logger.Error("the cluster refuses the default user's name or password", "user", who.Name)
		return false
	}
	c.recall(id, who, c.cfg.Usual) // attaches the caller to its verdicts from the file
	return decided(err)
}

// voidVerdict is a question that needs a new verdict.
type voidVerdict struct {
	id string
	q  Question
}

// refresh repeats the voided questions, one of each user in turn, until the epoch changes again. A
// user whose question gets no answer is left out from then on.
func (c *Cache) refresh(ctx context.Context) {
	for users := c.voidVerdicts(); len(users) > 0; {
		for user, left := range users {
			if ctx.Err() != nil || len(c.voided) > 0 || c.Status().ConfirmErr != nil {
				return
			}
			next := left[0]
			users[user] = left[1:]
			who := c.callerIfVoid(next)
			if who != nil && !decided(c.ask(ctx, askTimeout, next.id, who, next.q)) || len(left) == 1 {
				delete(users, user)
			}
		}
	}
}

// voidVerdicts returns, by user, the voided questions of the callers that can be asked for.
func (c *Cache) voidVerdicts() map[string][]voidVerdict {
	c.mu.Lock()
	defer c.mu.Unlock()
	users := map[string][]voidVerdict{}
	for id, r := range c.callers.All() {
		for q, v := range r.verdicts {
			if v.epoch != c.epoch && r.caller != nil {
				users[shareOf(id, r)] = append(users[shareOf(id, r)], voidVerdict{id, q})
			}
		}
	}
	return users
}

// callerIfVoid returns the caller of a question, or nil if it was answered or forgotten meanwhile.
func (c *Cache) callerIfVoid(v voidVerdict) *Caller {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r, ok := c.callers.Peek(v.id); ok && r.verdicts[v.q].epoch != c.epoch {
		return r.caller
	}
	return nil
}
