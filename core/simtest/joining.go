package simtest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/join"
)

// This file simulates how a host joins and leaves the cluster: the work that core/node's goroutines
// and a process supervisor do around a node.Member.

// newHost adds a host that will join the cluster with the given peer URL, name and initial peers.
func (w *World) newHost(url, name string, peers map[string][]string) *member {
	m := newMember(w, len(w.members))
	w.members = append(w.members, m)
	w.net.grow()
	m.cfg.Name, m.cfg.Join, m.cfg.InitialCluster = name, true, peers
	m.cfg.InitialCluster[name] = []string{url}
	w.net.listen(url, m)
	m.chooseRelease()
	if w.onMember != nil {
		w.onMember(m)
	}
	return m
}

// queryPeer returns the cluster information that the host at url reports to a joining member.
func (m *member) queryPeer(_ context.Context, url string) ([]byte, error) {
	r := m.w.net.at[url]
	switch {
	case m.w.opts.older && r != nil && r.incarnation == 0:
		return r.olderClusterInfo()
	case r == nil || m.w.now < r.pausedUntil || !m.w.net.reaches(m, r):
		return nil, errNoResponse
	case r.up():
		return r.n.Info()
	case r.isSelfJoining():
		return join.JoinerInfo(r.cfg.Visitor, r.cfg.JoinPeers[0])
	}
	return nil, errNoResponse
}

// olderClusterInfo returns the response that a joining member would get if a member of a previous
// cluster were still running at this host's URLs.
func (m *member) olderClusterInfo() ([]byte, error) {
	const token = "older"
	info := join.Info{Version: 3, ClusterID: 1, Self: membership.MemberID(m.urls, token, 0), Index: 1000, Settled: true}
	for _, p := range m.w.members {
		info.Members = append(info.Members, membership.Member{ID: membership.MemberID(p.urls, token, 0), Name: p.name, PeerURLs: p.urls})
	}
	return json.Marshal(info)
}

var errNoResponse = errors.New("no response")

// handleJoinError reports whether err means that the cluster has not admitted the member. If so, it
// retires the host or schedules another attempt.
func (m *member) handleJoinError(err error) bool {
	w := m.w
	switch {
	case errors.Is(err, node.ErrRemoved):
		if !w.oracle.roster.isRemoved(m.id) {
			w.fail("%s wrongly reports that it was removed: %v", m.name, err)
		}
		w.stats.Seen["start after removal refused"]++
		m.retire()
	case m.isSelfJoining(): // the simulator retries discovery by restarting the host
		w.stats.Seen["looked for the cluster"]++
		// Refresh the --join list, because the peers' URLs may have changed.
		if via := w.operator.via(); via != nil && (w.calm || w.chance(0.1)) {
			m.cfg.JoinPeers = w.operator.joinURLs(via, m.urls[0])
		}
		m.mem.Kill()
		m.startIn(w.between(100*time.Millisecond, 500*time.Millisecond))
	case m.id != 0:
		return false
	case errors.Is(err, join.ErrNoPeer), errors.Is(err, join.ErrNotAdded), errors.Is(err, join.ErrTooFewPeers), errors.Is(err, join.ErrLostData):
		// The host is partitioned or started too early, so the supervisor retries.
		w.stats.Seen["join refused"]++
		// Refresh the list of peers. The member that responded may have been removed without
		// knowing it.
		if errors.Is(err, join.ErrNoPeer) || w.calm {
			w.operator.refreshPeers(m)
		}
		m.mem.Kill()
		m.startIn(w.between(100*time.Millisecond, 2*time.Second))
	default:
		return false
	}
	return true
}

// publishName publishes this member's name to the cluster. See Node.publishSelf.
func (m *member) publishName(life int) {
	if m.incarnation != life || !m.up() || m.named {
		return
	}
	m.do(life, func() {
		id := m.newID()
		m.waiting[id] = func(o outcome) {
			if o.err != nil {
				return
			}
			for _, p := range o.view.Members {
				m.named = m.named || p.ID == m.id && p.Name == m.cfg.Name
			}
			if m.named && len(m.cfg.JoinPeers) > 0 {
				m.promoteSelf(life)
			}
			if m.named || m.withholdName {
				return
			}
			m.w.after(0, func() {
				m.do(life, func() {
					m.proposeEncoded(m.newID(), machine.MemberAttributes, machine.EncodeMemberAttributes(m.id, m.cfg.Name, m.cfg.ClientURLs))
				})
			})
		}
		m.read(id)
	})
	m.w.after(time.Second, func() { m.publishName(life) })
}

// leave stops a removed member after an election timeout. See Node.leave.
func (m *member) leave() {
	if m.leaving == m.incarnation {
		return
	}
	m.leaving = m.incarnation
	life, stays := m.incarnation, 0
	var stay func()
	stay = func() {
		if stays++; m.n.MayBeNeeded() && m.removalNotified != life && stays < 30 {
			m.w.after(electionTicks*tick, func() { m.do(life, stay) })
			return
		}
		m.closeRemoved()
	}
	m.w.after(electionTicks*tick, func() { m.do(life, stay) })
}

// closeRemoved stops a removed member as Node.Close does. Sometimes the supervisor restarts it, and
// the member must then detect its removal.
func (m *member) closeRemoved() {
	w := m.w
	w.note('x', m.slot, nil)
	w.stats.Seen["removed member stopped"]++
	w.saved.record(w, m, m.n.View())
	err := m.n.SaveFinal(context.Background())
	if m.dead {
		m.die(err)
		return
	}
	if err != nil && !m.disk.faulted {
		w.fail("%s cannot write its last checkpoint: %v", m.name, err)
		return
	}
	err = m.n.Release()
	m.stop()
	if err != nil && !m.dead && !m.disk.faulted {
		w.fail("%s: %v", m.name, err)
		return
	}
	if m.dead || m.disk.faulted || w.chance(0.4) && m.departures < 3 {
		m.departures++
		if m.dead {
			m.crashDisk(w.crashMode())
		} else {
			m.mem.Kill()
		}
		m.startIn(w.between(10*time.Millisecond, 3*time.Second))
		return
	}
	m.retire()
}

// retire shuts a host down permanently.
func (m *member) retire() {
	m.crash(killed)
	m.retired, m.retiredAt = true, m.w.now
	for len(m.urls) > 0 {
		m.w.net.unlisten(m.urls[0], m)
	}
}

// hosts returns the hosts that have not been retired.
func (w *World) hosts() []*member {
	return slices.DeleteFunc(slices.Clone(w.members), func(m *member) bool { return m.retired })
}

// randomHost returns a random host that has not been retired.
func (w *World) randomHost() *member {
	all := w.hosts()
	return all[w.rng.IntN(len(all))]
}

// memberOf returns the host with the given member ID, or nil if there is none.
func (w *World) memberOf(id uint64) *member {
	for _, m := range w.members {
		if m.id == id {
			return m
		}
	}
	return nil
}

// unsettledMembers describes each way in which the members have not yet converged.
func (w *World) unsettledMembers() (left []string) {
	for _, p := range w.oracle.roster.members {
		m := w.memberOf(p.ID)
		switch {
		case m == nil || m.retired:
			left = append(left, fmt.Sprintf("member %x at %v has no host", p.ID, p.PeerURLs))
		case !m.up():
			left = append(left, m.name+" is down")
		case m.n.View().Index < w.oracle.lastIndex:
			left = append(left, fmt.Sprintf("%s applied %d of %d", m.name, m.n.View().Index, w.oracle.lastIndex))
		case p.Name != m.cfg.Name:
			left = append(left, m.name+" has not published its name")
		case m.n.View().Level != w.upgrade.to:
			left = append(left, fmt.Sprintf("%s is at feature level %d, but all members support %d",
				m.name, m.n.View().Level, w.upgrade.to))
		}
	}
	for _, m := range w.hosts() {
		if m.up() && w.oracle.roster.lookup(m.id) == nil && m.canReachMember() {
			left = append(left, m.name+" was removed but is still running")
		}
	}
	return left
}

// canReachMember reports whether m can dial a current member, which could notify it of its removal.
func (m *member) canReachMember() bool {
	return slices.ContainsFunc(m.w.oracle.roster.members, func(p membership.Member) bool { return m.dial(p.ID) != nil })
}
