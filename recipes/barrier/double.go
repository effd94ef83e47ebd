package barrier

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/client/await"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

var (
	// ErrBroken reports that a participant was lost before all participants had called Leave.
	ErrBroken = errors.New("barrier: a participant was lost")
	// ErrSize reports that the number of participants given to NewDouble is below 1, or differs
	// from the number that other waiters expect.
	ErrSize = errors.New("barrier: wrong number of participants")
)

// A Double is a named barrier that its participants enter together and leave together.
type Double struct {
	session *sdk.Session
	name    string // the key that stores the round's state
	prefix  string // prefix of the participants' keys
	n       int
}

// NewDouble returns the double barrier with the given name for n participants. It sends no request.
// A trailing slash in name is ignored.
func NewDouble(s *sdk.Session, name string, n int) *Double {
	name = strings.TrimSuffix(name, "/")
	return &Double{session: s, name: name, prefix: name + "/", n: n}
}

// The states of a round. The key NAME holds the state and the create revision of the round's last
// participant. Keys with a greater create revision belong to the next round.
//
//	open 17     all participants with a create revision up to 17 are inside
//	done 17     all of them have called Leave
//	broken 17   one of them was lost first
//
// If some of those keys were passed over because they expect another number of participants, the
// round's number follows, as in "open 17 3".
const (
	open   = "open"
	done   = "done"
	broken = "broken"
)

// round is the barrier's state at one revision.
type round struct {
	state string
	last  int64  // create revision of the last participant inside
	size  string // the number that those inside expect; "" if no key was passed over
	mod   int64  // mod revision of the barrier's own key, NAME
	rev   int64
	all   []sdk.KV // the participants' keys that were read
}

// parse sets the fields that the key NAME stores, and reports whether the value is valid.
func (p *round) parse(value []byte) bool {
	n, _ := fmt.Sscan(string(value), &p.state, &p.last, &p.size) // the size is optional
	return n >= 2 && slices.Contains([]string{open, done, broken}, p.state)
}

// excludes reports whether a key is not one of the round's participants.
func (p *round) excludes(kv sdk.KV) bool {
	return kv.CreateRevision > p.last || (p.size != "" && expectedSize(kv) != p.size)
}

// expectedSize returns the number of participants that the owner of a key expects.
func expectedSize(kv sdk.KV) string { return strings.TrimSuffix(string(kv.Value), " "+done) }

func (d *Double) sizeError(expected string) error {
	return fmt.Errorf("%w: other waiters expect %s participants, not %d", ErrSize, expected, d.n)
}

// getKeys returns an operation that reads the participants' keys in the given order of arrival.
func (d *Double) getKeys(order sdk.SortOrder, opts ...sdk.Option) sdk.Op {
	return sdk.OpGet(d.prefix, append(opts, sdk.WithPrefix(), sdk.WithSort(sdk.SortByCreate, order))...)
}

// readRound reads the barrier's state. If the conditions hold, it also reads the given keys.
func (d *Double) readRound(ctx context.Context, keys sdk.Op, when ...sdk.Cmp) (round, error) {
	state := sdk.OpGet(d.name)
	t := sdk.Txn{If: when, Then: []sdk.Op{state, keys}, Else: []sdk.Op{state}}
	r, _, err := outcome.WaitTxn(ctx, d.session.Client(), t)
	if err != nil {
		return round{}, err
	}
	p := round{rev: r.Header.Revision}
	if r.Succeeded {
		p.all = r.Results[1].Get.KVs
	}
	if kv, ok := r.Results[0].Get.First(); ok {
		p.mod = kv.ModRevision
		if !p.parse(kv.Value) {
			return round{}, fmt.Errorf("key %q holds %q, which is not the state of a double barrier; use another name",
				kv.Key, kv.Value)
		}
	}
	return p, nil
}

// setState writes the next state of the round, unless the state has changed since the snapshot p
// was read.
func (d *Double) setState(ctx context.Context, p round, state string, last int64) error {
	_, _, err := outcome.WaitTxn(ctx, d.session.Client(), sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpMod(d.name, "=", p.mod)},
		Then: []sdk.Op{sdk.OpPut(d.name, bytes.TrimSpace(fmt.Appendf(nil, "%s %d %s", state, last, p.size)))},
	})
	return err
}

// Enter blocks until n participants are waiting and all participants of the previous round have
// left. If ctx or the session ends first, it withdraws and returns the cause. It returns [ErrSize]
// if other waiters expect a different n.
func (d *Double) Enter(ctx context.Context) (*Inside, error) {
	if d.n < 1 {
		return nil, fmt.Errorf("%w: %s was created for %d participants; at least one participant is required", ErrSize, d.name, d.n)
	}
	var opened round
	p, err := waitqueue.Enter(ctx, waitqueue.Config{
		Session: d.session, Prefix: d.prefix, Value: []byte(strconv.Itoa(d.n)), Park: true,
		Wait: func(ctx context.Context, own *waitqueue.Waiter) (err error) {
			opened, err = d.wait(ctx, own)
			return err
		},
	})
	h, err := errorSet.Hold(p, err, d.name, 0)
	if err != nil {
		return nil, err
	}
	return &Inside{held: h, barrier: d, last: opened.last, opened: opened.mod}, nil
}

// wait blocks until the caller's waiter is admitted, and returns the round that admitted it.
//
// The first waiter reads all keys and opens the barrier. A waiter that is directly behind another
// leaves that work to it, and reads only the two keys.
func (d *Double) wait(ctx context.Context, own *waitqueue.Waiter) (round, error) {
	for leads := false; ; {
		keys := d.getKeys(sdk.Descending, sdk.WithMaxCreateRev(own.Rev), sdk.WithLimit(2))
		if leads {
			keys = d.getKeys(sdk.Ascending)
		}
		p, err := d.readRound(ctx, keys)
		switch {
		case err != nil:
			return round{}, err
		case !slices.ContainsFunc(p.all, func(kv sdk.KV) bool { return kv.Key == own.Key }):
			return round{}, waitqueue.ErrGone
		case own.Rev <= p.last && p.size != "" && p.size != strconv.Itoa(d.n):
			return round{}, d.sizeError(p.size)
		case own.Rev <= p.last && p.state == open:
			return p, nil
		case own.Rev <= p.last:
			return round{}, ErrBroken // the round ended without this participant
		case leads:
			leads, err = false, d.lead(ctx, p, own)
		case len(p.all) == 2 && d.isWaiting(p, p.all[1]):
			err = d.follow(ctx, p, own, p.all[1])
		default:
			leads = true
		}
		if err != nil {
			return round{}, err
		}
	}
}

// isWaiting reports whether kv belongs to a participant that waits for a round of d's size.
func (d *Double) isWaiting(p round, kv sdk.KV) bool {
	return kv.Lease != 0 && kv.CreateRevision > p.last && string(kv.Value) == strconv.Itoa(d.n)
}

// lead opens the barrier if p, which lists all keys, allows that. Otherwise it waits for a change.
func (d *Double) lead(ctx context.Context, p round, own *waitqueue.Waiter) error {
	next, err := d.selectParticipants(p)
	if err != nil {
		return err
	}
	if len(next) == d.n && p.all[0].CreateRevision > p.last {
		return d.admit(ctx, p, next)
	}
	return own.Block(ctx, func(ctx context.Context) error {
		return waitqueue.AwaitNamedEvent(ctx, d.session.Client(), d.name, p.rev, d.wakeFilter(p, own))
	})
}

// follow waits until a round reaches the caller, or until its key or the one ahead is deleted.
func (d *Double) follow(ctx context.Context, p round, own *waitqueue.Waiter, ahead sdk.KV) error {
	c := d.session.Client()
	reached := func(e sdk.Event) bool {
		var now round
		return !now.parse(e.KV.Value) || now.last >= own.Rev
	}
	return own.Block(ctx, func(ctx context.Context) error {
		return await.First(ctx,
			await.For(c, d.name, p.rev, reached),
			await.For(c, ahead.Key, p.rev, nil, sdk.WithFilterPut()),
			await.For(c, own.Key, p.rev, nil, sdk.WithFilterPut()))
	})
}

// selectParticipants returns up to n keys for the next round. The first waiter decides the size,
// and waiters that expect another are passed over. It checks no later keys than it needs, because
// those cannot block the barrier.
func (d *Double) selectParticipants(p round) (next []sdk.KV, err error) {
	for _, kv := range p.all {
		if err := waitqueue.CheckLeased(kv); err != nil {
			return nil, err
		}
		switch {
		case kv.CreateRevision <= p.last:
		case string(kv.Value) == strconv.Itoa(d.n):
			next = append(next, kv)
		case len(next) == 0:
			return nil, d.sizeError(string(kv.Value))
		}
		if len(next) == d.n {
			break
		}
	}
	return next, nil
}

// admit opens the barrier for the participants. First it checks that their sessions are still
// alive: a waiting participant's key is on a separate short lease, so the key can outlive its
// session. If admit finds such a key, it deletes the key and leaves the barrier closed.
func (d *Double) admit(ctx context.Context, p round, participants []sdk.KV) error {
	c := d.session.Client()
	for _, kv := range participants {
		lease := waitqueue.SessionLease(kv)
		if lease == kv.Lease {
			continue
		}
		_, err := outcome.Retry(ctx, func() (sdk.LeaseInfo, error) { return c.TimeToLive(ctx, lease, false) })
		if errors.Is(err, sdk.ErrLeaseNotFound) {
			if lease == d.session.Lease() {
				return err
			}
			_, _, err = outcome.WaitTxn(ctx, c, sdk.Txn{Then: []sdk.Op{sdk.OpDelete(kv.Key)}})
			return err
		}
	}

	last := participants[d.n-1]
	p.size = ""
	if p.all[d.n-1].Key != last.Key {
		p.size = strconv.Itoa(d.n)
	}
	return d.setState(ctx, p, open, last.CreateRevision)
}

// wakeFilter returns an event filter that tracks arriving and departing participants. The filter
// wakes the caller in these cases:
//
//   - The round's state changes.
//   - The caller's key is deleted.
//   - The caller is first in line, and enough participants are waiting.
func (d *Double) wakeFilter(p round, own *waitqueue.Waiter) func(sdk.Event) bool {
	waiting := make(map[string]int64, len(p.all))
	for _, kv := range p.all {
		waiting[kv.Key] = kv.CreateRevision
	}
	return func(e sdk.Event) bool {
		switch {
		case e.KV.Key == d.name:
			return true
		case !strings.HasPrefix(e.KV.Key, d.prefix):
			return false
		case e.Type == sdk.Delete:
			delete(waiting, e.KV.Key)
		default:
			waiting[e.KV.Key] = e.KV.CreateRevision
		}
		if waiting[own.Key] == 0 {
			return true // the caller's key was deleted
		}
		if len(waiting) < d.n {
			return false
		}
		for _, rev := range waiting {
			if rev < own.Rev {
				return false
			}
		}
		return true
	}
}

// Inside represents a participant between Enter and Leave.
type Inside struct {
	held    *waitqueue.Held
	barrier *Double
	last    int64 // create revision of the round's last participant
	opened  int64 // mod revision of the key NAME while the round is open

	leaving outcome.Finalizer
}

// Context returns a context that ends as soon as the other participants might consider this one
// lost. Its cause is ErrReleased after Leave, ErrNotHeld if the key is deleted, or
// sdk.ErrSessionLost if the session's deadline passes. That deadline comes before the lease
// expires.
//
// The context also ends if the client loses permission to read the key. That loss may go unnoticed
// until the key next changes.
func (i *Inside) Context() context.Context { return i.held.Context() }

// Token returns a fencing token that is greater than all tokens of earlier rounds.
func (i *Inside) Token() sdk.Token { return i.held.Token() }

// Key returns the participant's key.
func (i *Inside) Key() string { return i.held.Key() }

// Guard returns comparisons for [sdk.Txn.If] that fail once the participant has left.
func (i *Inside) Guard() []sdk.Cmp { return i.held.Guard() }

// Verify checks with a linearizable read that the participant is still inside. It returns nil if
// so, ErrNotHeld or sdk.ErrSessionLost if not, and any other error if the check failed.
func (i *Inside) Verify(ctx context.Context) error { return i.held.Verify(ctx) }

// Leave marks this participant as done and blocks until all participants are done. It returns
// [ErrBroken] if a participant was lost. If ctx ends first, the other participants are not delayed,
// and Leave may be called again to get the result.
func (i *Inside) Leave(ctx context.Context) error {
	return i.leaving.Do(ctx, i.barrier.session.Done(), i.leave)
}

func (i *Inside) leave(ctx context.Context) error {
	d := i.barrier
	if errors.Is(context.Cause(i.Context()), ErrReleased) {
		return i.held.Leave(ctx)
	}
	if err := i.held.Update(ctx, fmt.Appendf(nil, "%d %s", d.n, done)); err != nil {
		return err
	}
	waiting, cancel := waitqueue.Join(ctx, d.session)
	defer cancel()
	for opened := i.opened; ; {
		// The keys matter only while the round is open.
		keys := d.getKeys(sdk.Ascending, sdk.WithMaxCreateRev(i.last))
		p, err := d.readRound(waiting, keys, sdk.CmpMod(d.name, "=", opened))
		if err != nil {
			return cmp.Or(i.held.Err(), errorSet.Describe(d.name, err))
		}
		inside := slices.DeleteFunc(p.all, p.excludes)
		switch {
		case p.last != i.last:
			// The next round has begun without this participant having left, so the others
			// considered it lost. It cannot know how its own round ended.
			return errors.Join(errorSet.Describe(d.name, waitqueue.ErrGone), i.held.Leave(ctx))
		case p.state == done:
			return i.held.Leave(ctx)
		case p.state == broken:
			return errors.Join(fmt.Errorf("%w: %s", ErrBroken, d.name), i.held.Leave(ctx))
		case p.mod != opened:
			opened = p.mod // the state was written again, but has not changed
		case len(inside) < d.n:
			err = d.setState(waiting, p, broken, p.last)
		case !slices.ContainsFunc(inside, func(kv sdk.KV) bool { return !strings.HasSuffix(string(kv.Value), done) }):
			err = d.setState(waiting, p, done, p.last)
		default:
			// Wait for the round to end. The last participant to call Leave records that in the
			// barrier's own key, NAME.
			c := d.session.Client()
			isInside := func(e sdk.Event) bool {
				return slices.ContainsFunc(inside, func(kv sdk.KV) bool { return kv.Key == e.KV.Key })
			}
			err = await.First(waiting,
				await.For(c, d.name, p.rev, nil),
				await.For(c, d.prefix, p.rev, isInside, sdk.WithPrefix(), sdk.WithFilterPut()))
		}
		if err != nil {
			return cmp.Or(i.held.Err(), errorSet.Describe(d.name, err))
		}
	}
}
