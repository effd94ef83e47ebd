package queue

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/retry"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

const (
	windowLen = 128
	// A look at the queue is used for a moment only, so that what is more urgent comes first. When others compete it is
	// used longer: then looks are what costs most, and the order is theirs as much as one's own.
	windowTime     = 10 * time.Millisecond
	windowTimeBusy = 100 * time.Millisecond
	crowdedTime    = 250 * time.Millisecond
	// choices is how many items are tried for each that is wanted: others may have taken the first.
	choices = 3
)

// window is the front of the queue as it was a moment ago.
type window struct {
	mu     sync.Mutex
	kvs    []sdk.KV
	read   time.Time
	spread int       // how many places behind the front to choose from: the more, the more others compete
	scarce bool      // items are, so it is better to wait than to compete
	met    time.Time // when other waiters were last seen
}

// expect notes whether a new waiter found ready items, and other waiters. At first there seem to be
// more items than consumers.
func (w *window) expect(items, others bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.scarce = !items || others; others {
		w.met = time.Now()
	}
}

// crowded reports whether other waiters were seen so recently that another look is not worth it.
func (w *window) crowded() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.scarce && time.Since(w.met) < crowdedTime
}

func (w *window) plenty() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return !w.scarce
}

// pick is what to try for some items: a few choices for each.
type pick struct {
	lanes [][]sdk.KV
	of    time.Time // when the look was taken that it is out of
}

// take makes a pick for n items out of a fresh look at the queue or, if that is nil, out of the last one while it is good.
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
	from := min(want+w.spread, len(w.kvs)) // choose out of so many, each with the same chance, and keep their order
	var rest []sdk.KV
	p := pick{of: w.read}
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

// learn takes back what was not tried, so that it comes next. It widens the spread when others were faster, and narrows it
// now and then.
func (w *window) learn(p pick, untried []sdk.KV, missed, got int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.read.Equal(p.of) {
		w.kvs = append(w.kvs, untried...)
		slices.SortFunc(w.kvs, func(a, b sdk.KV) int { return strings.Compare(a.Key, b.Key) })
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

// grab claims up to n of the items that are there.
func (c *Consumer) grab(ctx context.Context, n int) ([]*Item, error) {
	for {
		if some, found, err := c.pounce(ctx, n); err != nil || len(some) > 0 || !found {
			return some, err
		}
	}
}

// pounce tries to claim up to n items. If it returns none, others were faster; or nothing was found.
func (c *Consumer) pounce(ctx context.Context, n int) (some []*Item, found bool, err error) {
	var rev int64
	p := c.window.take(n, nil)
	if len(p.lanes) == 0 {
		r, err := c.q.client.Get(ctx, c.q.at(ready), sdk.WithPrefix(), sdk.WithLimit(windowLen))
		if err != nil || len(r.KVs) == 0 {
			return nil, false, err
		}
		c.q.saw(r.Header.Revision)
		p, rev = c.choose(n, r.KVs), r.Header.Revision
	}
	some, err = c.try(ctx, p, rev)
	return some, true, err
}

// choose makes a pick for n items out of a fresh look at the queue.
func (c *Consumer) choose(n int, fresh []sdk.KV) (p pick) {
	if !c.q.strict {
		return c.window.take(n, fresh)
	}
	for _, kv := range fresh[:min(n, len(fresh))] {
		p.lanes = append(p.lanes, []sdk.KV{kv})
	}
	return p
}

var errMarkGone = errors.New("somebody deleted the consumer's key; join anew")

// markGone tells why the consumer's key doesn't stand.
func (c *Consumer) markGone(ctx context.Context) error {
	// Most likely the lease has ended, and the session doesn't know yet.
	if _, err := c.q.client.TimeToLive(ctx, c.session.Lease(), false); err != nil {
		return err
	}
	return errMarkGone
}

// try claims one item of each lane, if any of it is still there.
func (c *Consumer) try(ctx context.Context, p pick, rev int64) ([]*Item, error) {
	lanes := p.lanes
	if len(lanes) == 0 {
		return nil, nil
	}
	mark := c.q.at(marks, c.mark)
	seen, _ := c.q.known()
	t := sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpCreate(mark, "=", c.rev), sdk.CmpMod(mark, "<", seen+1)}, // see fence
		Else: []sdk.Op{sdk.OpGet(mark)},
	}
	if c.q.strict {
		// All that were looked at, and nothing that has come before them since.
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
		return c.clarify(ctx, lanes)
	}
	c.unanswered.Add(-1)
	if err != nil {
		return nil, err
	}
	c.q.saw(r.Header.Revision)
	if !r.Succeeded {
		if len(r.Results[0].Get.KVs) > 0 {
			return nil, nil
		}
		return nil, c.markGone(ctx)
	}
	return c.taken(p, r), nil
}

// taken reads what a claim got.
func (c *Consumer) taken(p pick, r sdk.TxnResult) (some []*Item) {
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
				some = c.claimed(some, lane[j], far, r.Header.Revision)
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
	c.window.learn(p, untried, missed, len(some))
	return some
}

// chain claims the first item that is still there.
func (c *Consumer) chain(lane []sdk.KV) (t sdk.Txn, err error) {
	kv := lane[0]
	s, err := decode(kv)
	if err != nil {
		return t, err
	}
	s.attempts++
	id := base(kv.Key)
	t.If = []sdk.Cmp{sdk.CmpMod(kv.Key, "=", kv.ModRevision)}
	t.Then = []sdk.Op{sdk.OpDelete(kv.Key), sdk.OpPut(c.q.at(held, c.mark, "/", id), s.encode())}
	if s.far {
		t.Then = append(t.Then, sdk.OpGet(c.q.at(items, id)))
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

// clarify finds out what a claim got whose answer is lost. If ctx ends first, that goes on, and gives the items back.
func (c *Consumer) clarify(ctx context.Context, lanes [][]sdk.KV) ([]*Item, error) {
	found := make(chan []*Item)
	if !c.spawn(func() {
		some := c.found(lanes)
		select {
		case found <- some:
		case <-ctx.Done():
			for _, item := range some {
				item.end(ErrSettled)
				_ = item.insistOnRelease(c.ctx) // else Close does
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

// found asks for each item that was tried whether it was claimed. Those that were not are written anew, so that a late copy
// of the claim finds them changed: it would hold them for a consumer that doesn't know.
func (c *Consumer) found(lanes [][]sdk.KV) (some []*Item) {
	for _, lane := range lanes {
		for _, kv := range lane {
			id := base(kv.Key)
			key := c.q.at(held, c.mark, "/", id)
			ask := sdk.Txn{
				If:   []sdk.Cmp{sdk.CmpCreate(key, "!=", 0)},
				Then: []sdk.Op{sdk.OpGet(key), sdk.OpGet(c.q.at(items, id))},
				Else: []sdk.Op{sdk.OpTxn(sdk.Txn{
					If: []sdk.Cmp{sdk.CmpMod(kv.Key, "=", kv.ModRevision)}, Then: []sdk.Op{sdk.OpPut(kv.Key, kv.Value)},
				})},
			}
			r, _, err := outcome.Txn(c.ctx, c.q.client, ask)
			for ; unresolved(err) && retry.Sleep(c.ctx, 50*time.Millisecond); r, _, err = outcome.Txn(c.ctx, c.q.client, ask) {
			}
			if err == nil && r.Succeeded {
				mine, _ := r.Results[0].Get.First()
				some = c.claimed(some, kv, r.Results[1].Get, mine.ModRevision)
			}
		}
	}
	return some
}
