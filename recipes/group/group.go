package group

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"strings"

	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

var (
	// ErrNotMember: it was a member and isn't any more.
	ErrNotMember = errors.New("group: not a member any more")
	// ErrLeft is the cause of a membership's context after Leave.
	ErrLeft = errors.New("group: left")
)

var words = waitqueue.Words{Recipe: "group", Lost: ErrNotMember, Left: ErrLeft}

// Group is who is here, by name.
type Group struct {
	client *sdk.Client
	prefix string
}

// New names a group; nothing is sent yet. A slash at the end of name makes no difference.
func New(c *sdk.Client, name string) *Group {
	return &Group{client: c, prefix: strings.TrimSuffix(name, "/") + "/"}
}

// Member is one of a group. Joined is the revision at which it came, Changed that of its present value.
type Member struct {
	Key             string
	Value           []byte
	Lease           int64
	Joined, Changed int64
}

// View is who was here at a revision, in order of joining.
type View struct {
	Revision int64
	Members  []Member
}

// Since compares a view with an earlier one, such as the zero View.
func (v View) Since(earlier View) (joined, left []Member) {
	return without(v.Members, earlier.Members), without(earlier.Members, v.Members)
}

func without(members, others []Member) (out []Member) {
	type life struct {
		key    string
		joined int64
	}
	known := make(map[life]bool, len(others))
	for _, m := range others {
		known[life{m.Key, m.Joined}] = true
	}
	for _, m := range members {
		if !known[life{m.Key, m.Joined}] {
			out = append(out, m)
		}
	}
	return out
}

// Members asks the quorum who is here.
func (g *Group) Members(ctx context.Context) (View, error) {
	r, err := g.client.Get(ctx, g.prefix, sdk.WithPrefix(), sdk.WithSort(sdk.SortByCreate, sdk.Ascending))
	if err != nil {
		return View{}, words.Describe(g.prefix, err)
	}
	v := View{Revision: r.Header.Revision}
	for _, kv := range r.KVs {
		v.Members = append(v.Members, member(kv))
	}
	return v, nil
}

func member(kv sdk.KV) Member {
	return Member{Key: kv.Key, Value: kv.Value, Lease: kv.Lease, Joined: kv.CreateRevision, Changed: kv.ModRevision}
}

// Watch yields the present view, then one for each change: somebody joined or left, or has another value. It ends with one
// error.
func (g *Group) Watch(ctx context.Context) iter.Seq2[View, error] {
	return func(yield func(View, error) bool) {
		var last View
		for first := true; ; first = false {
			v, err := outcome.Retry(ctx, func() (View, error) { return g.Members(ctx) })
			if err != nil {
				yield(View{}, err)
				return
			}
			if (first || !same(v, last)) && !yield(v, nil) {
				return
			}
			last = v
			for b, err := range g.client.Watch(ctx, g.prefix, sdk.WithPrefix(), sdk.WithRev(v.Revision+1)) {
				if errors.Is(err, sdk.ErrCompacted) {
					break
				}
				if err != nil {
					yield(View{}, words.Describe(g.prefix, err))
					return
				}
				for events := b.Events; len(events) > 0; {
					last, events = last.next(events)
					if !yield(last, nil) {
						return
					}
				}
			}
		}
	}
}

func same(a, b View) bool {
	return slices.EqualFunc(a.Members, b.Members, func(a, b Member) bool { return a.Changed == b.Changed })
}

// next is the view after the first revision of some events, and the events after that.
func (v View) next(events []sdk.Event) (View, []sdk.Event) {
	out := View{Revision: events[0].KV.ModRevision, Members: slices.Clone(v.Members)}
	for len(events) > 0 && events[0].KV.ModRevision == out.Revision {
		e := events[0]
		events = events[1:]
		i := slices.IndexFunc(out.Members, func(m Member) bool { return m.Key == e.KV.Key })
		switch {
		case e.Type == sdk.Delete && i >= 0:
			out.Members = slices.Delete(out.Members, i, i+1)
		case e.Type == sdk.Delete:
		case i >= 0:
			out.Members[i] = member(e.KV)
		default:
			out.Members = append(out.Members, member(e.KV))
		}
	}
	slices.SortStableFunc(out.Members, func(a, b Member) int { return cmp.Compare(a.Joined, b.Joined) })
	return out, events
}

// Join makes the caller a member, with a value that everybody sees, until Leave or until the session ends.
func (g *Group) Join(ctx context.Context, s *sdk.Session, value []byte) (*Membership, error) {
	p, err := waitqueue.Enter(ctx, waitqueue.Config{Session: s, Prefix: g.prefix, Value: value, Wait: waitqueue.Anywhere})
	h, err := words.Hold(p, err, g.prefix, 0)
	if err != nil {
		return nil, err
	}
	return &Membership{h}, nil
}

// Membership is that of the caller.
type Membership struct{ held *waitqueue.Held }

// Context ends when others may see the member leave: at the session's local deadline (cause sdk.ErrSessionLost), or with
// Leave (cause ErrLeft).
//
// It also ends, with cause ErrNotMember, when the key is deleted. A lost permission to read the key
// ends it too, but may go unnoticed until the key changes.
func (m *Membership) Context() context.Context { return m.held.Context() }

// Token is greater than that of everybody who joined earlier. Its revision is the member's Joined.
func (m *Membership) Token() sdk.Token { return m.held.Token() }

// Key is the own key in the store, and the member's.
func (m *Membership) Key() string { return m.held.Key() }

// Guard gives the compares to put into a transaction's If, so that it does nothing once the member has left.
func (m *Membership) Guard() []sdk.Cmp { return m.held.Guard() }

// Verify asks the quorum whether the caller still is a member: nil, ErrNotMember, sdk.ErrSessionLost, or why it can't tell.
func (m *Membership) Verify(ctx context.Context) error { return m.held.Verify(ctx) }

// Update changes the member's value. One that returned before another began can't overwrite it.
func (m *Membership) Update(ctx context.Context, value []byte) error {
	return m.held.Update(ctx, value)
}

// Leave ends the membership, also if ctx has ended: then it waits for a second at most, and what is left goes on in the
// background until the session ends, which the others see, too. Calling it again is harmless, and tells what came of it.
func (m *Membership) Leave(ctx context.Context) error { return m.held.Leave(ctx) }
