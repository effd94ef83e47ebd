package member

import (
	"context"
	"errors"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/transport"
)

type fakePeer func(ctx context.Context, question []byte) ([]byte, error)

// A nodeWithPeers lists further members, whose IDs are their indexes in peers.
type nodeWithPeers struct {
	sweepNode
	peers []fakePeer
}

func (n nodeWithPeers) View() *machine.View {
	v := *n.sweepNode.View()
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

func (f *sweepFixture) newMarker(peers []fakePeer) marker {
	node := nodeWithPeers{f.member.Node, peers}
	return marker{node: node, journal: f.member.Journal, log: f.sweeper.log, tracker: newPresenceTracker()}
}

func disconnectedHost(lease int64) *trackedHost {
	return &trackedHost{
		lease:     lease,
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
		"another member hears it":     {func(_ context.Context, q []byte) ([]byte, error) { return q, nil }, false},
		"a release without a tracker": {func(context.Context, []byte) ([]byte, error) { return nil, nil }, false},
		"one without queries": {func(context.Context, []byte) ([]byte, error) {
			return nil, transport.ErrNoQueries
		}, false},
	} {
		testSweep(t, func(f *sweepFixture) {
			m := f.newMarker([]fakePeer{frozen, c.other})
			a := disconnectedHost(f.lease())
			f.register("web", "h1", a.lease)
			m.tracker.join(a, sweepTTL, time.Now())
			m.tracker.leave(a, false, time.Now())
			f.wait(a.grace)
			began := time.Now()
			m.round(f.Context())
			if _, marked := f.member.View().KV.Get([]byte(suspectKey(a.lease))); marked != c.marked || time.Since(began) > time.Second {
				f.Errorf("%s: marked is %t after %v, want %t within a second", name, marked, time.Since(began), c.marked)
			}
		})
	}
}

func TestACrowdAtAnyMemberPostponesMarks(t *testing.T) {
	for _, at := range []string{"this member", "another member"} {
		testSweep(t, func(f *sweepFixture) {
			crowded, other := true, newPresenceTracker()
			peer := func(_ context.Context, q []byte) ([]byte, error) { return other.answer(q), nil }
			m := f.newMarker([]fakePeer{peer})
			m.tracker.crowded = func() bool { return crowded && at == "this member" }
			other.crowded = func() bool { return crowded && at == "another member" }
			a := disconnectedHost(f.lease())
			f.register("web", "h1", a.lease)
			m.tracker.join(a, sweepTTL, time.Now())
			m.tracker.leave(a, false, time.Now())
			f.wait(a.grace)
			for _, crowded = range []bool{true, true, false} {
				m.round(f.Context())
				if _, marked := f.member.View().KV.Get([]byte(suspectKey(a.lease))); marked == crowded {
					f.Errorf("marked is %t while crowded is %t at %s", marked, crowded, at)
				}
			}
		})
	}
}

// Hosts close their connections to a slow member, and move to members that are just as slow.
func TestAfterACrowdMarksWaitForASlowMember(t *testing.T) {
	slow := func(context.Context, []byte) ([]byte, error) {
		time.Sleep(questionTimeout)        //nolint:forbidigo // advances the fake clock
		return nil, os.ErrDeadlineExceeded // the socket's timer may fire before the context's
	}
	down := func(context.Context, []byte) ([]byte, error) { return nil, errors.New("not connected") }
	for name, c := range map[string]struct {
		crowdHere bool // otherwise the crowd is at the other member
		after     time.Duration
		other     fakePeer
		marked    bool
	}{
		"the crowd was at this member":  {true, 0, slow, false},
		"the crowd was at the slow one": {false, 0, slow, false},
		"the crowd was long ago":        {true, crowdAftermath, slow, true},
		"the other member is down":      {true, 0, down, true},
	} {
		testSweep(t, func(f *sweepFixture) {
			peers := []fakePeer{func(context.Context, []byte) ([]byte, error) { return []byte(askLater), nil }}
			m := f.newMarker(peers)
			m.tracker.crowded = func() bool { return c.crowdHere }
			a := disconnectedHost(f.keptLease())
			f.register("web", "h1", a.lease)
			m.tracker.join(a, sweepTTL, time.Now())
			m.tracker.leave(a, false, time.Now())
			f.wait(a.grace)
			m.round(f.Context())

			m.tracker.crowded, peers[0] = func() bool { return false }, c.other
			for range c.after / time.Second {
				f.wait(time.Second)
			}
			m.round(f.Context())
			if _, marked := f.member.View().KV.Get([]byte(suspectKey(a.lease))); marked != c.marked {
				f.Errorf("%s: marked is %t, want %t", name, marked, c.marked)
			}
		})
	}
}
