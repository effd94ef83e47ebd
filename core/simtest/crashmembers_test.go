package simtest

import (
	"errors"
	"testing"
	"time"

	"github.com/musterhq/muster/core/membership"
)

// requestUntilApplied retries a membership change until it is applied, or until a rejection shows
// that an earlier attempt was applied.
func requestUntilApplied(w *World, c membership.Change, then func()) {
	again := func() { w.after(100*time.Millisecond, func() { requestUntilApplied(w, c, then) }) }
	via := w.operator.via()
	if via == nil {
		again()
		return
	}
	w.operator.request(via, c, func(q *request) {
		done := []error{membership.ErrIDExists, membership.ErrIDRemoved, membership.ErrNotLearner}
		for _, err := range done {
			if errors.Is(q.err, err) {
				then()
				return
			}
		}
		if !q.accepted() {
			again()
			return
		}
		then()
	})
}

// admit adds a member with the given peer URL to the cluster. It starts the new member's host
// without waiting for the change to be applied.
func admit(w *World, url string, learner bool, then func(id uint64)) {
	via := w.operator.via()
	if via == nil {
		w.after(50*time.Millisecond, func() { admit(w, url, learner, then) })
		return
	}
	peers := map[string][]string{}
	for _, m := range w.hosts() {
		peers[m.cfg.Name] = m.urls
	}
	host := w.newHost(url, w.hostName(), peers)
	c := membership.Change{Op: membership.AddVoter}
	if learner {
		c.Op = membership.AddLearner
	}
	c.Member = membership.Member{ID: via.n.FreshID([]string{url}, via.cfg.Wall()), PeerURLs: []string{url}, IsLearner: learner}
	w.operator.names[c.Member.ID] = host.cfg.Name
	host.startIn(10 * time.Millisecond)
	requestUntilApplied(w, c, func() { then(c.Member.ID) })
}

// initialMember returns the member of the initial cluster at index slot. It computes the ID from
// the configuration, so it also works for a member that has not started yet.
func initialMember(w *World, slot int) membership.Member {
	m := w.members[slot]
	return membership.Member{ID: membership.MemberID(m.cfg.InitialCluster[m.cfg.Name], m.cfg.Token, 0)}
}

// checkpointAll makes every member write a checkpoint.
func checkpointAll(w *World) {
	for _, m := range w.members {
		if m.up() {
			m.save(m.n.View())
		}
	}
}

// TestEveryCrashPointOfMembershipChanges runs joins, promotions, removals, replacements and
// rejected changes. It repeats each scenario once for every I/O of an affected member, and crashes
// the member at that I/O.
func TestEveryCrashPointOfMembershipChanges(t *testing.T) {
	if *seedFlag != 0 || *soakFlag != 0 {
		return
	}
	nothing := func(uint64) {}
	joining := func(w *World) {
		admit(w, "http://new:2380", true, func(id uint64) {
			w.after(100*time.Millisecond, func() { checkpointAll(w) })
			requestUntilApplied(w, membership.Change{Op: membership.Promote, Member: membership.Member{ID: id}}, func() { checkpointAll(w) })
		})
	}
	removal := func(slot int) func(*World) {
		return func(w *World) {
			requestUntilApplied(w, membership.Change{Op: membership.Remove, Member: initialMember(w, slot)}, func() { checkpointAll(w) })
		}
	}
	replacement := func(w *World) {
		old := w.members[2]
		old.retire()
		requestUntilApplied(w, membership.Change{Op: membership.Remove, Member: initialMember(w, 2)}, func() {
			admit(w, "http://m2:2380", false, nothing)
			w.after(500*time.Millisecond, func() { checkpointAll(w) })
		})
	}
	moving := func(w *World) {
		m := w.members[1]
		w.net.listen("http://moved:2380", m)
		c := membership.Change{Op: membership.UpdatePeer, Member: initialMember(w, 1)}
		c.Member.PeerURLs = []string{"http://moved:2380"}
		requestUntilApplied(w, c, func() { w.net.unlisten("http://m1:2380", m) })
	}
	// The leader proposes a change that all members reject, and a second change arrives while the
	// first is pending.
	refused := func(w *World) {
		c := membership.Change{Op: membership.AddVoter, Member: membership.Member{ID: 99, PeerURLs: []string{"http://m1:2380"}}}
		for i := range 20 {
			w.after(time.Duration(i)*50*time.Millisecond, func() {
				for _, m := range w.members {
					if m.up() {
						w.operator.request(m, c, nil)
					}
				}
			})
		}
	}
	for _, c := range []struct {
		name          string
		members, slot int
		script        func(*World)
		must          string // an event that the run must produce
	}{
		{"joiner", 3, 3, joining, "members changed"},
		{"leader of a joiner", 1, 0, joining, "members changed"},
		{"follower that is removed", 3, 2, removal(2), "removed member stopped"},
		{"leader that is removed", 3, 0, removal(0), "removed member stopped"},
		{"follower while another is removed", 3, 1, removal(2), "removed member stopped"},
		{"replacement", 3, 3, replacement, "checkpoint installed"},
		{"leader of a replacement", 3, 0, replacement, "checkpoint installed"},
		{"member that moves", 3, 1, moving, "members changed"},
		{"leader of refused changes", 3, 0, refused, "change refused by all"},
	} {
		t.Run(c.name, func(t *testing.T) {
			crashEverywhere(t, Options{
				Seed: 11, Members: c.members, Clients: 2, Watchers: 1, Duration: 2500 * time.Millisecond, think: 50 * time.Millisecond, shape: small(),
				script: func(w *World) {
					campaign(w)
					w.after(700*time.Millisecond, func() { c.script(w) })
				},
			}, c.slot, 15, func(w *World) {
				if w.stats.Seen[c.must] == 0 {
					t.Errorf("event %q did not occur: %v", c.must, w.stats.Seen)
				}
			})
		})
	}
}
