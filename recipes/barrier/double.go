package barrier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

var (
	// ErrBroken: one of those who were inside was lost before all had come to leave.
	ErrBroken = errors.New("barrier: a participant was lost")
	// ErrSize: others who wait expect another number of participants.
	ErrSize = errors.New("barrier: others wait for another number")
)

// Double is a double barrier by name.
type Double struct {
	session *sdk.Session
	name    string // the key of the party's state
	prefix  string // of the participants' keys
	n       int
}

// NewDouble names a barrier for n participants; nothing is sent yet. A slash at the end of name makes no difference.
func NewDouble(s *sdk.Session, name string, n int) *Double {
	name = strings.TrimSuffix(name, "/")
	return &Double{session: s, name: name, prefix: name + "/", n: n}
}

// The states of a party. Each begins with the one before it, so the key NAME holds the state and the create revision of
// the party's last participant: who has a greater one belongs to the next party.
//
//	open 17     all who stand with a create revision of at most 17 are inside
//	done 17     all of them came to leave
//	broken 17   one was lost before that
const (
	open   = "open"
	done   = "done"
	broken = "broken"
)

// party is what the store says at a revision.
type party struct {
	state string
	last  int64 // create revision of the last one inside
	mod   int64 // of the key NAME
	rev   int64
	all   []sdk.KV // who stands, in order of arrival
}

func (d *Double) look(ctx context.Context) (party, error) {
	r, _, err := outcome.WaitTxn(ctx, d.session.Client(), sdk.Txn{Then: []sdk.Op{
		sdk.OpGet(d.name),
		sdk.OpGet(d.prefix, sdk.WithPrefix(), sdk.WithSort(sdk.SortByCreate, sdk.Ascending)),
	}})
	if err != nil {
		return party{}, err
	}
	p := party{rev: r.Header.Revision, all: r.Results[1].Get.KVs}
	if kv, ok := r.Results[0].Get.First(); ok {
		p.mod = kv.ModRevision
		if _, err := fmt.Sscanf(string(kv.Value), "%s %d", &p.state, &p.last); err != nil {
			return party{}, fmt.Errorf("key %q holds %q, which is no state of a double barrier; delete it", kv.Key, kv.Value)
		}
	}
	return p, nil
}

// become writes the party's next state, unless somebody else has written one.
func (d *Double) become(ctx context.Context, p party, state string, last int64) error {
	_, _, err := outcome.WaitTxn(ctx, d.session.Client(), sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpMod(d.name, "=", p.mod)},
		Then: []sdk.Op{sdk.OpPut(d.name, fmt.Appendf(nil, "%s %d", state, last))},
	})
	return err
}

// Enter waits until n participants stand before the barrier, and nobody is inside any more of those who went in earlier.
// When ctx or the session ends first, it gives its place up and returns the reason.
func (d *Double) Enter(ctx context.Context) (*Inside, error) {
	if d.n < 1 {
		return nil, fmt.Errorf("%w: %s: %d; it takes at least one", ErrSize, d.name, d.n)
	}
	var last int64
	p, err := waitqueue.Enter(ctx, waitqueue.Config{
		Session: d.session, Prefix: d.prefix, Value: []byte(strconv.Itoa(d.n)), Park: true,
		Wait: func(ctx context.Context, own *waitqueue.Place) (err error) {
			last, err = d.wait(ctx, own)
			return err
		},
	})
	h, err := words.Hold(p, err, d.name, 0)
	if err != nil {
		return nil, err
	}
	return &Inside{held: h, of: d, last: last}, nil
}

// wait returns once the place is inside, and who is the last one there.
func (d *Double) wait(ctx context.Context, own *waitqueue.Place) (last int64, err error) {
	for {
		p, err := d.look(ctx)
		switch {
		case err != nil:
			return 0, err
		case !slices.ContainsFunc(p.all, func(kv sdk.KV) bool { return kv.Key == own.Key }):
			return 0, waitqueue.ErrGone
		case own.Rev <= p.last && p.state == open:
			return p.last, nil
		case own.Rev <= p.last:
			return 0, ErrBroken // it was opened and is over, without this one
		}
		arrived := p.all[slices.IndexFunc(p.all, func(kv sdk.KV) bool { return kv.CreateRevision > p.last }):]
		// Only the previous party and the next one can keep the barrier closed.
		for _, kv := range p.all[:len(p.all)-max(len(arrived)-d.n, 0)] {
			if err := waitqueue.CheckLeased(kv); err != nil {
				return 0, err
			}
		}
		if size := string(arrived[0].Value); size != strconv.Itoa(d.n) {
			return 0, fmt.Errorf("%w: it is %s and not %d", ErrSize, size, d.n)
		}
		if len(arrived) == len(p.all) && len(arrived) >= d.n {
			err = d.admit(ctx, p, arrived[:d.n])
		} else {
			err = own.Block(ctx, func(ctx context.Context) error {
				return waitqueue.UntilNamed(ctx, d.session.Client(), d.name, p.rev, d.opener(p, own))
			})
		}
		if err != nil {
			return 0, err
		}
	}
}

// admit opens the barrier for the participants. If it finds a parked key whose session has ended,
// it deletes that key instead.
func (d *Double) admit(ctx context.Context, p party, participants []sdk.KV) error {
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
	return d.become(ctx, p, open, participants[len(participants)-1].CreateRevision)
}

// opener follows who comes and goes, and tells when there is something to do for own: the state has changed, or
// the barrier is to be opened and it is the first in line. Others would only do the same beside it; and who comes
// last looks by itself.
func (d *Double) opener(p party, own *waitqueue.Place) func(sdk.Event) bool {
	standing := make(map[string]int64, len(p.all))
	for _, kv := range p.all {
		standing[kv.Key] = kv.CreateRevision
	}
	return func(e sdk.Event) bool {
		switch {
		case e.KV.Key == d.name:
			return true
		case !strings.HasPrefix(e.KV.Key, d.prefix):
			return false
		case e.Type == sdk.Delete:
			delete(standing, e.KV.Key)
		default:
			standing[e.KV.Key] = e.KV.CreateRevision
		}
		if standing[own.Key] == 0 {
			return true // somebody deleted it
		}
		for _, rev := range standing {
			if rev < own.Rev {
				return false
			}
		}
		return len(standing) >= d.n
	}
}

// Inside is one participant between Enter and Leave.
type Inside struct {
	held *waitqueue.Held
	of   *Double
	last int64 // create revision of the party's last participant

	leaving outcome.Duty
}

// Context ends when the others may take this participant for lost: at the session's local deadline (cause
// sdk.ErrSessionLost); or when it has left (cause ErrReleased).
//
// It also ends, with cause ErrNotHeld, when the key is deleted. A lost permission to read the key
// ends it too, but may go unnoticed until the key changes.
func (i *Inside) Context() context.Context { return i.held.Context() }

// Token is greater than that of everybody in earlier parties.
func (i *Inside) Token() sdk.Token { return i.held.Token() }

// Key is the own key in the store.
func (i *Inside) Key() string { return i.held.Key() }

// Guard gives the compares to put into a transaction's If, so that it does nothing once this participant has left.
func (i *Inside) Guard() []sdk.Cmp { return i.held.Guard() }

// Verify asks the quorum whether this participant still counts: nil, ErrNotHeld, sdk.ErrSessionLost, or why it can't tell.
func (i *Inside) Verify(ctx context.Context) error { return i.held.Verify(ctx) }

// Leave says that this participant is done, and waits for the others. It returns ErrBroken if one of them was lost. If ctx
// ends first it may be called again to learn that; the others don't wait for it.
func (i *Inside) Leave(ctx context.Context) error {
	return i.leaving.Do(ctx, i.of.session.Done(), i.leave)
}

func (i *Inside) leave(ctx context.Context) error {
	d := i.of
	if errors.Is(context.Cause(i.Context()), ErrReleased) {
		return i.held.Leave(ctx)
	}
	if err := i.held.Update(ctx, fmt.Appendf(nil, "%d %s", d.n, done)); err != nil {
		return err
	}
	waiting, cancel := waitqueue.Join(ctx, d.session)
	defer cancel()
	for {
		p, err := d.look(waiting)
		if err != nil {
			return cmp.Or(i.held.Over(), words.Describe(d.name, err))
		}
		inside := slices.DeleteFunc(p.all, func(kv sdk.KV) bool { return kv.CreateRevision > p.last })
		switch {
		case p.last != i.last:
			// The next party is inside already, so this participant was lost. How its own party ended nobody can say.
			return errors.Join(words.Describe(d.name, waitqueue.ErrGone), i.held.Leave(ctx))
		case p.state == done:
			return i.held.Leave(ctx)
		case p.state == broken:
			return errors.Join(fmt.Errorf("%w: %s", ErrBroken, d.name), i.held.Leave(ctx))
		case len(inside) < d.n:
			err = d.become(waiting, p, broken, p.last)
		case !slices.ContainsFunc(inside, func(kv sdk.KV) bool { return !strings.HasSuffix(string(kv.Value), done) }):
			err = d.become(waiting, p, done, p.last)
		default:
			// Who comes last to leave finds that all have, and says so in NAME.
			err = waitqueue.UntilNamed(waiting, d.session.Client(), d.name, p.rev, d.ends)
		}
		if err != nil {
			return cmp.Or(i.held.Over(), words.Describe(d.name, err))
		}
	}
}

// ends tells what can end the waiting for the others.
func (d *Double) ends(e sdk.Event) bool {
	return e.KV.Key == d.name || e.Type == sdk.Delete && strings.HasPrefix(e.KV.Key, d.prefix)
}
