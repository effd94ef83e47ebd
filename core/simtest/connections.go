package simtest

import (
	"time"

	"github.com/musterhq/muster/core/node"
)

// closeConnections lets the peers of a killed process notice its end, as core/transport does. Its
// kernel closes its connections and refuses new ones.
func (m *member) closeConnections() {
	for _, peer := range m.w.members {
		if peer != m && m.w.net.reaches(m, peer) {
			life := peer.incarnation
			m.w.after(m.w.between(100*time.Microsecond, 3*time.Millisecond), func() { peer.loseStream(life, m, true) })
		}
	}
}

// loseStream tells the given incarnation of m that its stream to a peer has broken, and perhaps that the
// peer is gone.
func (m *member) loseStream(life int, to *member, gone bool) {
	m.do(life, func() {
		m.step(func(s *node.Stepper) {
			s.Unreachable(to.id)
			if gone {
				s.Gone(to.id)
			}
		})
	})
}

// breakConnections loses all frames between two live members for d, and then resets their streams. If
// gone is set, each takes the other for dead, as when a proxy between them restarts.
func (w *World) breakConnections(a, b *member, d time.Duration, gone bool) {
	cut := func(cut bool) { w.net.links[a.slot][b.slot].cut, w.net.links[b.slot][a.slot].cut = cut, cut }
	cut(true)
	w.after(d, func() {
		cut(false)
		a.loseStream(a.incarnation, b, gone)
		b.loseStream(b.incarnation, a, gone)
	})
}
