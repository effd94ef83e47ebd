package simtest

import (
	"testing"
	"time"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/files/vfs"
)

// loseDisk crashes m, erases its disk and restarts it with the same flags after the given delay.
// Three seconds after the restart, it stops m permanently. If m was running under its old member ID
// at that point, the test fails: a member that has forgotten its votes could vote twice in one
// term.
func (m *member) loseDisk(after time.Duration) {
	id := m.id
	m.crash(killed)
	m.mem, m.id = vfs.NewMem(), 0
	m.startIn(after)
	m.w.after(after+3*time.Second, func() {
		if m.id == id {
			m.w.fail("%s reused its member ID after it lost its disk", m.name)
		}
		m.retire()
		m.id = id // restore the old ID, so that the operator can remove the member
	})
}

// restartAll repairs the network, restarts a and b, and makes b campaign. It also restarts the
// third member with an empty disk.
func restartAll(w *World, a, b, loser *member) {
	a.crash(killed)
	b.crash(killed)
	w.net.repair()
	a.startIn(10 * time.Millisecond)
	b.startIn(10 * time.Millisecond)
	loser.loseDisk(10*time.Millisecond + time.Microsecond)
	w.after(60*time.Millisecond, func() { b.step(func(s *node.Stepper) { s.Campaign() }) })
}

// yetToReplay is a scenario in which all members are killed and one of them loses its disk. The
// wiped member then queries the others before they have replayed their logs. At that point the
// others know only what is in their checkpoints, which were written before the wiped member
// published its name.
func yetToReplay(o *Options) {
	o.Members, o.Clients, o.Duration, o.shape, o.think = 2, 3, 12*time.Second, small(), 20*time.Millisecond
	o.shape.lax, o.shape.checkpoints = true, 0
	o.script = func(w *World) {
		a, b := w.members[0], w.members[1]
		campaign(w)
		w.after(2*time.Second, func() {
			add := membership.Change{Op: membership.AddVoter, Member: membership.Member{ID: 7, PeerURLs: []string{"http://h1:2380"}}}
			w.operator.request(a, add, nil)
		})
		w.after(2100*time.Millisecond, func() { a.save(a.n.View()); b.save(b.n.View()) })
		w.after(2600*time.Millisecond, func() {
			j := w.newHost("http://h1:2380", "m2", map[string][]string{a.cfg.Name: a.urls, b.cfg.Name: b.urls})
			j.startIn(0)
			// Cut off b, so that only a and j receive the next log entries.
			w.after(2400*time.Millisecond, func() { w.cutOff(b.slot) })
			w.after(3400*time.Millisecond, func() {
				if !j.named {
					w.fail("%s is running without a published name", j.name)
				}
				restartAll(w, a, b, j)
			})
		})
	}
}

func TestMemberDoesNotConfirmJoinBeforeReplay(t *testing.T) { mustRun(t, yetToReplay) }

// initialYetToReplay is like yetToReplay, but the member whose disk is wiped is one of the initial
// members. No member has a checkpoint other than the first one, which contains no member names.
func initialYetToReplay(o *Options) {
	o.Members, o.Clients, o.Duration, o.shape, o.think = 3, 3, 12*time.Second, small(), 20*time.Millisecond
	o.shape.checkpoints = 0
	o.script = func(w *World) {
		a, b, c := w.members[0], w.members[1], w.members[2]
		campaign(w)
		w.after(3*time.Second, func() { w.cutOff(b.slot) })
		w.after(4*time.Second, func() {
			restartAll(w, a, b, c)
		})
	}
}

func TestWipedInitialMemberDoesNotBootstrapAgain(t *testing.T) {
	mustRun(t, initialYetToReplay)
}

// The cluster has shrunk from four voters to three. Two lagging voters do not know that this change
// is committed, so they still list four voters. Meanwhile, two of the three current voters have
// committed more entries. The lagging voters must not be able to confirm a join.
func TestLaggingVotersCannotConfirmJoin(t *testing.T) {
	mustRun(t, func(o *Options) {
		o.Seed = 2
		o.Members, o.Clients, o.Duration, o.shape, o.think = 3, 9, 14*time.Second, small(), 20*time.Millisecond
		o.script = func(w *World) {
			a, b, c := w.members[0], w.members[1], w.members[2]
			campaign(w)
			w.noBreaks, w.transfer = true, 5*time.Millisecond
			w.after(2*time.Second, func() {
				add := membership.Change{Op: membership.AddVoter, Member: membership.Member{ID: 7, PeerURLs: []string{"http://h1:2380"}}}
				w.operator.request(a, add, nil)
			})
			w.after(2500*time.Millisecond, func() {
				j := w.newHost("http://h1:2380", "m3", map[string][]string{a.cfg.Name: a.urls, b.cfg.Name: b.urls, c.cfg.Name: c.urls})
				for _, m := range []*member{b, c} {
					l := &w.net.links[a.slot][m.slot]
					l.lo, l.hi = 300*time.Millisecond, 301*time.Millisecond
				}
				j.startIn(400 * time.Millisecond)
				w.after(400*time.Millisecond, func() { afterNamePublished(w, a, b, c, j) })
			})
		}
	})
}

func afterNamePublished(w *World, a, b, c, j *member) {
	if len(j.waiting) == 0 || !j.up() || j.n.View().Index == 0 || j.named {
		w.after(time.Millisecond, func() { afterNamePublished(w, a, b, c, j) })
		return
	}
	cut := func() {
		for _, m := range []*member{b, c} {
			for _, o := range []*member{a, j} {
				w.net.links[m.slot][o.slot].cut, w.net.links[o.slot][m.slot].cut = true, true
			}
		}
	}
	w.operator.request(a, membership.Change{Op: membership.Remove, Member: membership.Member{ID: c.id}}, func(*request) { cut() })
	w.after(500*time.Millisecond, cut)
	w.after(900*time.Millisecond, func() {
		a.crash(killed)
		w.net.repair()
		j.loseDisk(10 * time.Millisecond)
	})
	w.after(6*time.Second, func() { a.startIn(0) })
}

// bootstrapAgain bootstraps a single-member cluster and lets two members join. The first member
// then loses its disk and is restarted repeatedly with its original command.
func bootstrapAgain(o *Options) {
	o.Members, o.Clients, o.Duration, o.shape, o.think = 1, 3, 14*time.Second, small(), 20*time.Millisecond
	o.shape.lax, o.shape.checkpoints = true, 0
	o.script = func(w *World) {
		a := w.members[0]
		id := a.id
		for i, at := range []time.Duration{time.Second, 4 * time.Second} {
			w.after(at, func() {
				peers := map[string][]string{}
				for _, m := range w.members {
					peers[m.cfg.Name] = m.urls
				}
				url := numbered("http://h", i, 0) + ":2380"
				add := membership.Change{Op: membership.AddVoter, Member: membership.Member{ID: uint64(7 + i), PeerURLs: []string{url}}}
				w.operator.request(a, add, nil)
				w.newHost(url, numbered("j", i, 0), peers).startIn(200 * time.Millisecond)
			})
		}
		w.after(8*time.Second, func() {
			for _, m := range w.members {
				if !m.named {
					w.fail("%s is running without a published name", m.name)
				}
			}
			a.crash(killed)
			a.mem = vfs.NewMem()
			a.startIn(10 * time.Millisecond)
		})
		w.after(12*time.Second, func() {
			if a.up() || w.stats.Seen["second founding stopped"] != 1 || w.stats.Seen["join refused"] == 0 {
				w.fail("%s bootstrapped a cluster again, or was not rejected later: %v", a.name, w.stats.Seen)
			}
			a.retire()
			a.id = id // restore the old ID, so that the operator can remove the member
		})
	}
}

func TestWipedSoleInitialMemberDoesNotBootstrapAgain(t *testing.T) { mustRun(t, bootstrapAgain) }

// overOlderCluster bootstraps a new cluster, one member at a time, on the URLs of a running
// cluster. Each new member therefore finds members of both clusters.
func overOlderCluster(o *Options) {
	o.Members, o.Clients, o.Duration, o.shape, o.think = 3, 3, 6*time.Second, small(), 20*time.Millisecond
	o.older, o.script = true, func(w *World) { campaign(w) }
}

func TestBootstrapOnURLsOfRunningCluster(t *testing.T) {
	w := mustRun(t, overOlderCluster)
	if w.acked == 0 {
		t.Error("nothing was written")
	}
}

// loseDiskUnnamed wipes and restarts a host that has responded to the leader but has not published
// its name. If othersKilled is set, the other members restart too, so they know only what they had
// written to disk.
func loseDiskUnnamed(w *World, m *member, othersKilled bool) {
	if !m.up() || m.written < 3 {
		w.after(time.Millisecond, func() { loseDiskUnnamed(w, m, othersKilled) })
		return
	}
	w.after(20*time.Millisecond, func() {
		for _, p := range w.oracle.roster.members {
			if p.ID == m.id && p.Name != "" {
				w.fail("%s has already published its name", m.name)
			}
		}
		w.stats.Seen["nameless disk lost"]++
		for _, o := range w.members {
			if o != m && othersKilled {
				o.crash(killed)
				o.startIn(5 * time.Millisecond)
			}
		}
		m.loseDisk(10 * time.Millisecond)
	})
}

// addedAndLost adds a voter whose host loses its disk within its first second.
func addedAndLost(o *Options) {
	o.Members, o.Clients, o.Duration, o.shape, o.think = 2+int(o.Seed)%2, 3, 12*time.Second, small(), 20*time.Millisecond
	o.shape.lax = true
	o.script = func(w *World) {
		campaign(w)
		w.after(3*time.Second, func() {
			add := membership.Change{Op: membership.AddVoter, Member: membership.Member{ID: 7, PeerURLs: []string{"http://h1:2380"}}}
			w.operator.request(w.members[0], add, nil)
			peers := map[string][]string{}
			for _, m := range w.members {
				peers[m.cfg.Name] = m.urls
			}
			j := w.newHost("http://h1:2380", "j", peers)
			j.withholdName = true
			j.startIn(200 * time.Millisecond)
			loseDiskUnnamed(w, j, true)
		})
	}
}

// bootstrappedAndLost is like addedAndLost, but the host that loses its disk is one of the initial
// members. It loses the disk after it has contacted the others.
func bootstrappedAndLost(o *Options) {
	o.Members, o.Clients, o.Duration, o.shape, o.think = 3, 3, 12*time.Second, small(), 20*time.Millisecond
	o.shape.lax = true
	o.script = func(w *World) {
		campaign(w)
		w.members[2].withholdName = true
		loseDiskUnnamed(w, w.members[2], false)
	}
}

// A member that lost its disk restarts with an empty log. It must not reuse its ID, because the
// leader still relies on the entries that the member acknowledged earlier.
func TestWipedUnnamedMemberCannotReuseItsID(t *testing.T) {
	for name, kind := range map[string]func(*Options){"added": addedAndLost, "added to three": func(o *Options) { o.Seed = 2; addedAndLost(o) }, "founder": bootstrappedAndLost} {
		if w := mustRun(t, kind); w.stats.Seen["nameless disk lost"] != 1 {
			t.Errorf("%s: no disk was lost in time", name)
		}
	}
}
