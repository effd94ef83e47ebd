package queue

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

const (
	windowLen = 128
	// A consumer caches a window of ready items only briefly, so that it soon sees new items of
	// higher priority. When consumers compete, it keeps the window longer, because reads are then
	// the main cost and the order is approximate anyway.
	windowTime     = 10 * time.Millisecond
	windowTimeBusy = 100 * time.Millisecond
	contentionTime = 250 * time.Millisecond
	// choices is the number of candidate items that a consumer tries for each item that it wants.
	// It needs several, because other consumers may take some of them first.
	choices = 3
)

// window caches the first ready items of the queue.
type window struct {
	mu   sync.Mutex
	kvs  []sdk.KV
	read time.Time
	// Number of extra items from which to choose candidates; grows with contention.
	spread int
	// Set if few items are ready, so that waiting for one is cheaper than competing.
	scarce    bool
	contended time.Time // when other waiters were last seen
}

// expect records whether items are scarce, based on what a new waiter saw. They are scarce if no
// items were ready, or if other consumers were waiting. Before the first call, the window assumes
// that items are not scarce.
func (w *window) expect(items, others bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.scarce = !items || others
	if others {
		w.contended = time.Now()
	}
}

// isContended reports whether other waiters were seen so recently that items can be assumed to be
// scarce without reading the queue again.
func (w *window) isContended() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.scarce && time.Since(w.contended) < contentionTime
}

func (w *window) hasPlenty() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return !w.scarce
}

// pick holds the items that a consumer will try to claim. For each item that the consumer wants,
// the field lanes has one list of alternatives.
type pick struct {
	lanes  [][]sdk.KV
	readAt time.Time // when the window was read
}

// take picks candidates for claiming n items. If the argument fresh is not nil, it replaces the
// cached items. Otherwise take uses the cached items, provided that they were read recently.
func (w *window) take(n int, fresh []sdk.KV) pick {
	w.mu.Lock()
	defer w.mu.Unlock()
	age := time.Since(w.read)
	switch {
	case fresh != nil:
		w.kvs, w.read = fresh, time.Now()
	case age > windowTimeBusy, age > windowTime && w.spread == 0:
		w.kvs = nil
	}
	want := min(n*choices, len(w.kvs))
	// Choose the candidates at random from w.kvs[:from], and keep them in their original order.
	from := min(want+w.spread, len(w.kvs))
	var rest []sdk.KV
	p := pick{readAt: w.read}
	for i, kv := range w.kvs[:from] {
		if rand.IntN(from-i) >= want {
			rest = append(rest, kv)
			continue
		}
		want--
		if len(p.lanes) < n {
			p.lanes = append(p.lanes, nil)
		}
		lane := &p.lanes[(i-len(rest))%n]
		*lane = append(*lane, kv)
	}
	w.kvs = append(rest, w.kvs[from:]...)
	return p
}

// recordResult updates the window after an attempt to claim items. It puts the untried candidates
// back. If other consumers took any candidates, it increases w.spread. If they took none, it
// decreases w.spread with a probability of one in four.
func (w *window) recordResult(p pick, untried []sdk.KV, missed, got int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.read.Equal(p.readAt) {
		w.kvs = append(w.kvs, untried...)
		slices.SortFunc(w.kvs, byKey)
	}
	switch {
	case missed > 0:
		w.spread = min(2*w.spread+1, windowLen)
	case rand.IntN(4) == 0:
		w.spread -= (w.spread + 7) / 8
	}
	if got == 0 {
		w.kvs = nil
	}
}

// claimReady claims up to n ready items. The result is empty only if no item is ready, or the
// queue is paused.
func (c *Consumer) claimReady(ctx context.Context, n int) ([]*Item, error) {
	for {
		if still, _, err := c.isStillPaused(ctx); still || err != nil {
			return nil, err
		}
		if some, found, err := c.claimOnce(ctx, n); err != nil || len(some) > 0 || !found {
			return some, err
		}
	}
}

// claimOnce makes one attempt to claim up to n items. The boolean result reports whether there were
// any items to try to claim.
func (c *Consumer) claimOnce(ctx context.Context, n int) (some []*Item, found bool, err error) {
	var rev int64
	p := c.window.take(n, nil)
	if len(p.lanes) == 0 {
		r, err := c.q.client.Get(ctx, c.q.key(ready), sdk.WithPrefix(), sdk.WithLimit(windowLen))
		if err != nil {
			return nil, false, err
		}
		c.q.observeRevision(r.Header.Revision)
		if len(r.KVs) == 0 {
			return nil, false, nil
		}
		p, rev = c.choose(n, r.KVs), r.Header.Revision
	}
	some, err = c.claimPick(ctx, p, rev)
	return some, true, err
}

func (c *Consumer) choose(n int, fresh []sdk.KV) (p pick) {
	if !c.q.strict {
		return c.window.take(n, fresh)
	}
	for _, kv := range fresh[:min(n, len(fresh))] {
		p.lanes = append(p.lanes, []sdk.KV{kv})
	}
	return p
}

// markerError returns the reason why the consumer's lease marker is missing.
func (c *Consumer) markerError(ctx context.Context) error {
	// The lease has probably expired before the session noticed.
	if _, err := c.q.client.TimeToLive(ctx, c.session.Lease(), false); err != nil {
		return err
	}
	return ErrRemoved
}

// claimPick claims one item from each list of alternatives in p.lanes: the first one that is still
// available.
func (c *Consumer) claimPick(ctx context.Context, p pick, rev int64) ([]*Item, error) {
	lanes := p.lanes
	if len(lanes) == 0 {
		return nil, nil
	}
	marker := c.q.key(marks, c.marker)
	seen, _ := c.q.lastRevision()
	t := sdk.Txn{
		// If this request is delayed, Consumer.fence can make it fail by changing the lease marker
		// key that these conditions check.
		If:   []sdk.Cmp{sdk.CmpCreate(marker, "=", c.rev), sdk.CmpMod(marker, "<", seen+1), c.q.notPaused()},
		Else: []sdk.Op{sdk.OpGet(marker), c.q.readPause()},
	}
	if c.q.strict {
		// All candidates must be unchanged, and no item may have been inserted before them.
		t.If = append(t.If, c.q.firstSince(rev, lanes[len(lanes)-1][0]))
		for _, lane := range lanes {
			t.If = append(t.If, sdk.CmpMod(lane[0].Key, "=", lane[0].ModRevision))
		}
	}
	for _, lane := range lanes {
		chain, err := c.chain(lane)
		if err != nil {
			return nil, err
		}
		t.Then = append(t.Then, sdk.OpTxn(chain))
	}
	c.unanswered.Add(1)
	r, err := c.q.client.Txn(ctx, t)
	if errors.Is(err, sdk.ErrUnknownOutcome) {
		return c.resolveClaim(ctx, lanes)
	}
	c.unanswered.Add(-1)
	if err != nil {
		return nil, err
	}
	c.q.observeRevision(r.Header.Revision)
	if !r.Succeeded {
		if len(r.Results[0].Get.KVs) > 0 {
			c.notePause(r.Results[1].Get)
			return nil, nil
		}
		return nil, c.markerError(ctx)
	}
	return c.claimedItems(p, r), nil
}

func (c *Consumer) claimedItems(p pick, r sdk.TxnResult) (some []*Item) {
	var untried []sdk.KV
	missed := 0
	for i, lane := range p.lanes {
		res := r.Results[i].Txn
		for j := 0; ; j++ {
			if res.Succeeded {
				var far *sdk.GetResult
				if len(res.Results) > 2 {
					far = res.Results[2].Get
				}
				some = c.appendClaimed(some, lane[j], far, r.Header.Revision)
				untried = append(untried, lane[j+1:]...)
				break
			}
			missed++
			if len(res.Results) == 0 {
				break
			}
			res = res.Results[0].Txn
		}
	}
	c.window.recordResult(p, untried, missed, len(some))
	return some
}

// chain returns a transaction that tries the given items in order, and claims the first one that is
// still ready.
func (c *Consumer) chain(lane []sdk.KV) (t sdk.Txn, err error) {
	kv := lane[0]
	s, err := decode(kv)
	if err != nil {
		return t, err
	}
	s.beginAttempt()
	id := base(kv.Key)
	t.If = []sdk.Cmp{sdk.CmpMod(kv.Key, "=", kv.ModRevision)}
	t.Then = []sdk.Op{sdk.OpDelete(kv.Key), sdk.OpPut(c.q.key(held, c.marker, "/", id), s.encode())}
	if s.external {
		t.Then = append(t.Then, sdk.OpGet(c.q.key(items, id)))
	}
	if len(lane) > 1 {
		next, err := c.chain(lane[1:])
		if err != nil {
			return t, err
		}
		t.Else = []sdk.Op{sdk.OpTxn(next)}
	}
	return t, nil
}

// resolveClaim finds out which items were claimed by a request whose response was lost. If ctx ends
// before the answer is known, resolveClaim continues in the background and then releases the
// claimed items.
func (c *Consumer) resolveClaim(ctx context.Context, lanes [][]sdk.KV) ([]*Item, error) {
	found := make(chan []*Item)
	if !c.spawn(func() {
		some := c.findClaimed(lanes)
		select {
		case found <- some:
		case <-ctx.Done():
			for _, item := range some {
				item.end(ErrSettled)
				_ = item.releaseWithRetry(c.ctx) // on failure, Close releases the item
			}
		}
	}) {
		return nil, ErrClosed
	}
	select {
	case some := <-found:
		return some, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// findClaimed finds out which of the candidate items this consumer has claimed, and returns them.
// It rewrites the keys of the other candidates. A delayed claim request then fails instead of
// taking those items without the consumer's knowledge.
func (c *Consumer) findClaimed(lanes [][]sdk.KV) (some []*Item) {
	for _, lane := range lanes {
		for _, kv := range lane {
			id := base(kv.Key)
			key := c.q.key(held, c.marker, "/", id)
			ask := sdk.Txn{
				If:   []sdk.Cmp{sdk.CmpCreate(key, "!=", 0)},
				Then: []sdk.Op{sdk.OpGet(key), sdk.OpGet(c.q.key(items, id))},
				Else: []sdk.Op{sdk.OpTxn(sdk.Txn{
					If: []sdk.Cmp{sdk.CmpMod(kv.Key, "=", kv.ModRevision)}, Then: []sdk.Op{sdk.OpPut(kv.Key, kv.Value)},
				})},
			}
			r, _, err := outcome.Txn(c.ctx, c.q.client, ask)
			for ; unresolved(err) && retry.Sleep(c.ctx, 50*time.Millisecond); r, _, err = outcome.Txn(c.ctx, c.q.client, ask) {
			}
			if err == nil && r.Succeeded {
				mine, _ := r.Results[0].Get.First()
				some = c.appendClaimed(some, kv, r.Results[1].Get, mine.ModRevision)
			}
		}
	}
	return some
}
