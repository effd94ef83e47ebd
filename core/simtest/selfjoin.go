package simtest

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/join"
)

// This file simulates hosts that join without an operator. It imitates the steps that node.Node
// performs for a node.Member, namely admission and self-promotion, and adds delays between them.

// newSelfJoiner adds a host that listens on url and looks for the cluster at peers.
func (w *World) newSelfJoiner(url, name string, peers ...string) *member {
	m := w.newHost(url, name, map[string][]string{})
	m.cfg.Join, m.cfg.JoinPeers, m.cfg.Visitor = false, peers, numbered("v", m.slot, 0)
	return m
}

// startSelfJoiner starts a host that joins without being added first.
func (op *operator) startSelfJoiner(via *member) bool {
	w := op.w
	if len(via.n.View().Members) >= w.maxMembers() || len(w.members) >= maxHosts {
		return false
	}
	url := w.freshURL()
	w.newSelfJoiner(url, w.hostName(), op.joinURLs(via, url)...).startIn(w.between(0, 2*time.Second))
	return true
}

// wipeAndRejoin restarts a host with an empty disk and --join, unless the quorum depends on that
// host.
func (op *operator) wipeAndRejoin(via *member) bool {
	w := op.w
	m, ok := op.pickMember(via, anyMember)
	host := w.memberOf(m.ID)
	if !ok || host == nil || host.retired || host == op.replaced || op.pending > 0 || len(w.members) >= maxHosts || !op.canLose(host) {
		return false
	}
	url := host.urls[0]
	list := op.joinURLs(via, url)
	host.retire()
	w.newSelfJoiner(url, host.cfg.Name, list...).startIn(w.between(0, 2*time.Second))
	w.stats.Seen["disk lost"]++
	return true
}

// joinURLs returns the value of --join for a host at url. It consists of url and the peer URLs of
// all members that the member via knows.
func (op *operator) joinURLs(via *member, url string) []string {
	urls := []string{url}
	for _, p := range via.n.View().Members {
		if !slices.Contains(p.PeerURLs, url) {
			urls = append(urls, p.PeerURLs...)
		}
	}
	slices.Sort(urls)
	return urls
}

// isSelfJoining reports whether the host has no data and is looking for the cluster.
func (m *member) isSelfJoining() bool {
	return m.id == 0 && len(m.cfg.JoinPeers) > 0 && !m.retired && !m.up()
}

// requestAdmission sends a join request to the member at url. Admission is asynchronous, so the
// caller learns the result by retrying.
func (m *member) requestAdmission(_ context.Context, url string, request []byte) ([]byte, error) {
	r := m.w.net.at[url]
	if r == nil || !r.up() || m.w.now < r.pausedUntil || !m.w.net.reaches(m, r) {
		return nil, errNoResponse
	}
	if m.id == 0 && len(m.cfg.JoinPeers) == 0 {
		answer := r.n.HandleClaim(request)
		life := r.incarnation
		if r.dead {
			m.w.after(0, func() { r.do(life, func() { r.die(errPowerCut) }) })
			return nil, errNoResponse
		}
		return answer, nil
	}
	m.w.admit(r, m, r.incarnation, 4)
	return []byte(`{"error": "admission is in progress"}`), nil
}

func (w *World) admit(via, host *member, life, steps int) {
	if steps == 0 {
		return
	}
	urls := host.cfg.InitialCluster[host.cfg.Name]
	via.do(life, func() {
		id := via.newID()
		via.waiting[id] = func(o outcome) {
			if o.err != nil {
				return
			}
			c, done, err := join.NextChange(via.n.View(), host.cfg.Name, urls, host.cfg.Visitor)
			if done || err != nil {
				return
			}
			w.after(w.between(0, 20*time.Millisecond), func() {
				via.do(life, func() {
					if join.VerifyURLs(context.Background(), via.queryPeer, urls, host.cfg.Visitor) != nil {
						w.stats.Seen["visitor gone"]++
						return
					}
					if c.Op != membership.Remove {
						w.operator.names[c.Member.ID] = host.cfg.Name
					}
					w.stats.Seen["admission: "+string(c.Op)]++
					// The delay simulates forwarding the change to the leader.
					w.after(w.between(0, time.Second), func() {
						w.operator.request(via, c, func(q *request) {
							if errors.Is(q.err, membership.ErrIDRemoved) && c.Op == membership.AddLearner && host.isSelfJoining() {
								// Simulate a restart of the process, which then joins under a new
								// random name.
								host.cfg.Visitor += "+"
							}
							if !q.refused() {
								w.admit(via, host, life, steps-1)
							}
						})
					})
				})
			})
		}
		via.read(id)
	})
}

func (m *member) promoteSelf(life int) {
	m.do(life, func() {
		i := slices.IndexFunc(m.n.View().Members, func(p membership.Member) bool { return p.ID == m.id })
		if i < 0 || !m.n.View().Members[i].IsLearner {
			return
		}
		m.w.operator.request(m, membership.Change{Op: membership.Promote, Member: membership.Member{ID: m.id}}, func(q *request) {
			m.w.after(500*time.Millisecond, func() { m.promoteSelf(life) })
		})
	})
}
