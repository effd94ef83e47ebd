package simtest

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/join"
)

// How a host comes into the cluster that nobody adds: what Node.admit and Node.seekVote do
// around a node.Member, with time between their steps.

// newVisitor adds a host that is to look for the cluster at peers, for url is its own.
func (w *World) newVisitor(url, name string, peers ...string) *member {
	m := w.newHost(url, name, map[string][]string{})
	m.cfg.Join, m.cfg.JoinPeers, m.cfg.Visitor = false, peers, numbered("v", m.slot, 0)
	return m
}

// welcome starts a host that nobody adds.
func (op *operator) welcome(via *member) bool {
	w := op.w
	if len(via.n.View().Members) >= w.most() || len(w.members) >= maxHosts {
		return false
	}
	url := w.freshURL()
	w.newVisitor(url, w.hostName(), op.list(via, url)...).startIn(w.between(0, 2*time.Second))
	return true
}

// renew has a host lose its disk and come back by the same command, if it can be spared.
func (op *operator) renew(via *member) bool {
	w := op.w
	m, ok := op.listed(via, anyMember)
	host := w.memberOf(m.ID)
	if !ok || host == nil || host.gone || host == op.replaced || op.pending > 0 || len(w.members) >= maxHosts || !op.canLose(host) {
		return false
	}
	url := host.urls[0]
	list := op.list(via, url)
	host.retire()
	w.newVisitor(url, host.cfg.Name, list...).startIn(w.between(0, 2*time.Second))
	w.stats.Seen["disk lost"]++
	return true
}

// list is what --join says on a host at url, by what a member shows.
func (op *operator) list(via *member, url string) []string {
	urls := []string{url}
	for _, p := range via.n.View().Members {
		if !slices.Contains(p.PeerURLs, url) {
			urls = append(urls, p.PeerURLs...)
		}
	}
	slices.Sort(urls)
	return urls
}

// visits: it runs, has no data, and looks for the cluster.
func (m *member) visits() bool { return m.id == 0 && len(m.cfg.JoinPeers) > 0 && !m.gone && !m.up() }

// applyAt asks the member at a URL to take this one in. That takes time: this one hears of it by asking again.
func (m *member) applyAt(_ context.Context, url string, request []byte) ([]byte, error) {
	r := m.w.net.at[url]
	if r == nil || !r.up() || m.w.now < r.pause || !m.w.net.reaches(m, r) {
		return nil, errNobody
	}
	if m.id == 0 && len(m.cfg.JoinPeers) == 0 {
		answer := r.n.Claimed(request)
		if life := r.life; r.dead {
			m.w.after(0, func() { r.do(life, func() { r.die(errPowerCut) }) })
			return nil, errNobody
		}
		return answer, nil
	}
	m.w.admit(r, m, r.life, 4)
	return []byte(`{"error": "it is being decided"}`), nil
}

func (w *World) admit(via, host *member, life, steps int) {
	if steps == 0 {
		return
	}
	urls := host.cfg.InitialCluster[host.cfg.Name]
	via.do(life, func() {
		id := via.drawID()
		via.waiting[id] = func(o outcome) {
			if o.err != nil {
				return
			}
			c, done, err := join.Admission(via.n.View(), host.cfg.Name, urls, host.cfg.Visitor)
			if done || err != nil {
				return
			}
			w.after(w.between(0, 20*time.Millisecond), func() {
				via.do(life, func() {
					if join.Visited(context.Background(), via.ask, urls, host.cfg.Visitor) != nil {
						w.stats.Seen["visitor gone"]++
						return
					}
					if c.Op != membership.Remove {
						w.operator.names[c.Member.ID] = host.cfg.Name
					}
					w.stats.Seen["admission: "+string(c.Op)]++
					w.after(w.between(0, time.Second), func() { // on its way to the leader
						w.operator.request(via, c, func(q *request) {
							if errors.Is(q.err, membership.ErrIDRemoved) && c.Op == membership.AddLearner && host.visits() {
								host.cfg.Visitor += "+" // it ends, and is started again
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

func (m *member) seekVote(life int) {
	m.do(life, func() {
		i := slices.IndexFunc(m.n.View().Members, func(p membership.Member) bool { return p.ID == m.id })
		if i < 0 || !m.n.View().Members[i].IsLearner {
			return
		}
		m.w.operator.request(m, membership.Change{Op: membership.Promote, Member: membership.Member{ID: m.id}}, func(q *request) {
			m.w.after(500*time.Millisecond, func() { m.seekVote(life) })
		})
	})
}
