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
	// ErrNotMember reports that the membership has ended.
	ErrNotMember = waitqueue.NewLostError("group: no longer a member")
	// ErrLeft is the cause that [Membership.Context] reports after Leave.
	ErrLeft = errors.New("group: left")
)

var errorSet = waitqueue.ErrorSet{Recipe: "group", Lost: ErrNotMember, Left: ErrLeft}

// A Group is a named set of processes.
type Group struct {
	client *sdk.Client
	prefix string
}

// New returns the group with the given name. It sends no request. A trailing slash in name is
// ignored.
func New(c *sdk.Client, name string) *Group {
	return &Group{client: c, prefix: strings.TrimSuffix(name, "/") + "/"}
}

// A Member is one member of a group. Joined is the revision at which it joined, and Changed is the
// revision of its current value.
type Member struct {
	Key             string
	Value           []byte
	Lease           int64
	Joined, Changed int64
}

// A View lists the members at a revision, in order of joining.
type View struct {
	Revision int64
	Members  []Member
}

// Since compares v with an earlier view, and returns the members that have joined and the members
// that have left since then. The earlier view may be the zero View.
func (v View) Since(earlier View) (joined, left []Member) {
	return without(v.Members, earlier.Members), without(earlier.Members, v.Members)
}

func without(members, others []Member) (out []Member) {
	type incarnation struct {
		key    string
		joined int64
	}
	known := make(map[incarnation]bool, len(others))
	for _, m := range others {
		known[incarnation{m.Key, m.Joined}] = true
	}
	for _, m := range members {
		if !known[incarnation{m.Key, m.Joined}] {
			out = append(out, m)
		}
	}
	return out
}

// Members returns the current view with a linearizable read.
func (g *Group) Members(ctx context.Context) (View, error) {
	r, err := g.client.Get(ctx, g.prefix, sdk.WithPrefix(), sdk.WithSort(sdk.SortByCreate, sdk.Ascending))
	if err != nil {
		return View{}, errorSet.Describe(g.prefix, err)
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

// Watch yields the current view, and a new one whenever a member joins, leaves or changes its
// value. It waits through outages, and ends by yielding an error when ctx ends or a failure is
// permanent.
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
					yield(View{}, errorSet.Describe(g.prefix, err))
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

// next applies the events of the first revision in events, and returns the new view and the
// remaining events.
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

// Join adds the caller to the group with the given value, until Leave is called or the session
// ends. It waits through outages until ctx or the session ends.
func (g *Group) Join(ctx context.Context, s *sdk.Session, value []byte) (*Membership, error) {
	p, err := waitqueue.Enter(ctx, waitqueue.Config{Session: s, Prefix: g.prefix, Value: value, Wait: waitqueue.SkipWait})
	h, err := errorSet.Hold(p, err, g.prefix, 0)
	if err != nil {
		return nil, err
	}
	return &Membership{h}, nil
}

// A Membership is the caller's handle on its entry in a group.
type Membership struct{ held *waitqueue.Held }

// Context returns a context that ends before other clients can see the member leave. Its cause is
// one of:
//
//   - ErrLeft, after Leave.
//   - ErrNotMember, if the member's key is deleted.
//   - sdk.ErrSessionLost, if the session's deadline passes, which happens before the lease expires.
//
// The context also ends if the client loses permission to read the key, but possibly not until the
// key next changes.
func (m *Membership) Context() context.Context { return m.held.Context() }

// Token returns a fencing token that is greater than the tokens of all earlier members. The token's
// revision equals [Member.Joined].
func (m *Membership) Token() sdk.Token { return m.held.Token() }

// Key returns the member's key, as in [Member.Key].
func (m *Membership) Key() string { return m.held.Key() }

// Guard returns comparisons for [sdk.Txn.If] that fail once the member has left.
func (m *Membership) Guard() []sdk.Cmp { return m.held.Guard() }

// Verify checks with a linearizable read that the caller is still a member. It returns nil if so,
// ErrNotMember or sdk.ErrSessionLost if not, and any other error if the check failed.
func (m *Membership) Verify(ctx context.Context) error { return m.held.Verify(ctx) }

// Update changes the member's value. It returns [ErrNotMember] if the membership has ended. Once a
// call has returned, its write cannot arrive late and overwrite the value set by a later call.
func (m *Membership) Update(ctx context.Context, value []byte) error {
	return m.held.Update(ctx, value)
}

// Leave ends the membership and waits for the member's key to be deleted. It waits until ctx ends,
// or for 5 s if ctx has no deadline. If ctx has already ended, it still waits for up to a second.
//
// If the deletion has not finished by then, it continues in the background until the session ends.
// Call Leave again to get its result.
func (m *Membership) Leave(ctx context.Context) error { return m.held.Leave(ctx) }
