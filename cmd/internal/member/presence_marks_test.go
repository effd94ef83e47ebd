package member

import (
	"context"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/internal/protocol/presence"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/sweep"
)

type fakePeer func(ctx context.Context, question []byte) ([]byte, error)

// A nodeWithPeers lists further members, whose IDs are their indexes in peers.
type nodeWithPeers struct {
	sweep.Node
	peers []fakePeer
}

func (n nodeWithPeers) View() *machine.View {
	v := *n.Node.View()
	v.Members = slices.Clone(v.Members)
	for id := range n.peers {
		v.Members = append(v.Members, membership.Member{ID: uint64(id)})
	}
	return &v
}

func (n nodeWithPeers) Query(ctx context.Context, member uint64, question []byte) ([]byte, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	return n.peers[member](ctx, question)
}

func (f *memberFixture) newMarker(peers []fakePeer) marker {
	node := nodeWithPeers{f.member.Node, peers}
	log := slog.New(slog.DiscardHandler)
	return marker{node: node, journal: f.member.Journal, log: log, tracker: newPresenceTracker()}
}

func (f *memberFixture) isMarked(lease int64) bool {
	_, ok := f.member.View().KV.Get((&machine.Suspicion{Mark: registry.SuspectMark}).MarkKey(lease))
	return ok
}

func disconnectedHost(lease int64) *trackedHost {
	return &trackedHost{
		Lease:     lease,
		authorize: func(*machine.View) error { return nil },
		silence:   func() (time.Duration, bool) { return 0, false },
	}
}

func TestFrozenMemberDoesNotPreventEarlyMarks(t *testing.T) {
	frozen := func(ctx context.Context, _ []byte) ([]byte, error) { <-ctx.Done(); return nil, ctx.Err() }
	for name, c := range map[string]struct {
		other  fakePeer // is asked after the frozen member
		marked bool
	}{
		"no member hears the host": {func(_ context.Context, q []byte) ([]byte, error) {
			return newPresenceTracker().answer(q), nil
		}, true},
		"another member hears it":    {func(_ context.Context, q []byte) ([]byte, error) { return q, nil }, false},
		"a member without a tracker": {func(context.Context, []byte) ([]byte, error) { return nil, nil }, false},
	} {
		withMember(t, func(f *memberFixture) {
			m := f.newMarker([]fakePeer{frozen, c.other})
			a := disconnectedHost(f.lease())
			f.register("web", "h1", a.Lease)
			m.tracker.join(a, testTTL, time.Now())
			m.tracker.leave(a, presence.Broken, time.Now())
			f.wait(a.grace)
			began := time.Now()
			m.round(f.Context())
			if marked := f.isMarked(a.Lease); marked != c.marked || time.Since(began) > time.Second {
				f.Errorf("%s: marked is %t after %v, want %t within a second", name, marked, time.Since(began), c.marked)
			}
		})
	}
}

func TestACrowdAtAnyMemberPostponesMarks(t *testing.T) {
	for _, at := range []string{"this member", "another member"} {
		withMember(t, func(f *memberFixture) {
			crowded, other := true, newPresenceTracker()
			peer := func(_ context.Context, q []byte) ([]byte, error) { return other.answer(q), nil }
			m := f.newMarker([]fakePeer{peer})
			m.tracker.crowded = func() bool { return crowded && at == "this member" }
			other.crowded = func() bool { return crowded && at == "another member" }
			a := disconnectedHost(f.lease())
			f.register("web", "h1", a.Lease)
			m.tracker.join(a, testTTL, time.Now())
			m.tracker.leave(a, presence.Broken, time.Now())
			f.wait(a.grace)
			for _, crowded = range []bool{true, true, false} {
				m.round(f.Context())
				if marked := f.isMarked(a.Lease); marked == crowded {
					f.Errorf("marked is %t while crowded is %t at %s", marked, crowded, at)
				}
			}
		})
	}
}

func TestMarksWaitWhileAnotherMemberIsOverloaded(t *testing.T) {
	withMember(t, func(f *memberFixture) {
		answer := sweep.AskLater
		m := f.newMarker([]fakePeer{func(context.Context, []byte) ([]byte, error) { return []byte(answer), nil }})
		a := disconnectedHost(f.keptLease())
		f.register("web", "h1", a.Lease)
		m.tracker.join(a, testTTL, time.Now())
		m.tracker.leave(a, presence.Broken, time.Now())
		f.wait(a.grace)

		for _, answer = range []string{sweep.AskLater, sweep.PresenceQuery} {
			m.round(f.Context())
			if marked := f.isMarked(a.Lease); marked != (answer != sweep.AskLater) {
				f.Errorf("after the answer %q, marked is %t", answer, marked)
			}
		}
	})
}
