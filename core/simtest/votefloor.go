package simtest

import (
	"context"
	"slices"
	"time"

	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/join"
)

// learnVoteFloor queries the peers, as a starting node does. A peer that is down refuses at once, but
// one that is paused or cut off delays the result until the query times out.
func (m *member) learnVoteFloor() {
	isSilent := func(p *member) bool {
		return p != m && p.up() && (m.w.now < p.pausedUntil || !m.w.net.reaches(m, p))
	}
	delay := time.Millisecond
	if slices.ContainsFunc(m.w.members, isSilent) {
		delay = join.ProbeTimeout
	}

	floor, life := m.n.FetchVoteFloor(context.Background(), &m.cfg), m.incarnation
	m.w.after(delay, func() {
		m.do(life, func() { m.step(func(s *node.Stepper) { s.SetVoteFloor(floor) }) })
	})
}
