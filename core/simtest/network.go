package simtest

import (
	"time"

	"github.com/musterhq/muster/core/node"
)

// A link is the one-way connection from one member to another.
type link struct {
	cut       bool
	drop      float64
	loseNext  bool // drop the next non-raft message
	duplicate float64
	lo, hi    time.Duration
}

type network struct {
	w     *World
	links [][]link // indexed by sender and receiver slot
	spare []*delivery

	at      map[string]*member // the host that listens on each URL
	changes int                // incremented whenever a listener is added or removed
}

// A delivery is a frame in transit. Deliveries are pooled to reduce allocation.
type delivery struct {
	n        *network
	from, to *member
	urls     []string // URLs that the sender announces
	frame    []byte
	lives    int
	arrive   func() // cached method value of delivery.end
}

func (n *network) init(w *World) { n.w, n.at = w, map[string]*member{} }

// grow adds links for one more host.
func (n *network) grow() {
	n.links = append(n.links, make([]link, len(n.links)))
	for i := range n.links {
		n.links[i] = append(n.links[i], healthyLink())
	}
	for j := range n.links {
		n.links[len(n.links)-1][j] = healthyLink()
	}
}

func healthyLink() link { return link{lo: 100 * time.Microsecond, hi: 2 * time.Millisecond} }

// repair removes the faults of all links.
func (n *network) repair() {
	for i := range n.links {
		for j := range n.links[i] {
			n.links[i][j] = healthyLink()
		}
	}
}

// cancelDrops clears loseNext on all links.
func (n *network) cancelDrops() {
	for i := range n.links {
		for j := range n.links[i] {
			n.links[i][j].loseNext = false
		}
	}
}

// send schedules the delivery of a frame, which may be dropped or duplicated.
func (n *network) send(sender, receiver *member, frame []byte) {
	from, to := sender.slot, receiver.slot
	w, l := n.w, &n.links[from][to]
	w.stats.Messages++
	w.note('m', from<<4|to, frame)
	if l.cut || w.chance(l.drop) {
		return
	}
	if l.loseNext && !node.IsRaft(frame) {
		l.loseNext = false
		// Start the fault-free interval now, when the message is actually lost.
		w.quiet = max(w.quiet, w.now+recovery)
		return
	}
	copies := 1
	if w.chance(l.duplicate) {
		copies = 2
	}
	for range copies {
		d := n.delivery()
		d.from, d.to, d.frame, d.urls = sender, receiver, frame, sender.known.self
		d.lives = sender.incarnation + receiver.incarnation
		w.after(w.between(l.lo, l.hi), d.arrive)
	}
}

func (n *network) delivery() *delivery {
	if last := len(n.spare) - 1; last >= 0 {
		d := n.spare[last]
		n.spare = n.spare[:last]
		return d
	}
	d := &delivery{n: n}
	d.arrive = d.end
	return d
}

// end delivers the frame, unless the link was cut or either process restarted while it was in
// transit.
func (d *delivery) end() {
	n, from, to, urls, frame := d.n, d.from, d.to, d.urls, d.frame
	alive := !n.links[from.slot][to.slot].cut && from.incarnation+to.incarnation == d.lives
	d.frame = nil
	n.spare = append(n.spare, d)
	if alive {
		to.receive(from, urls, frame)
	}
}

// frames allocates short-lived frames from shared chunks.
type frames struct{ chunk []byte }

func (f *frames) encode(m *node.Message) ([]byte, error) {
	const chunk, most = 64 << 10, 512
	if cap(f.chunk)-len(f.chunk) < most {
		f.chunk = make([]byte, 0, chunk)
	}
	at := len(f.chunk)
	frame, err := m.AppendTo(f.chunk[at:at:cap(f.chunk)])
	if at+len(frame) <= cap(f.chunk) {
		f.chunk = f.chunk[:at+len(frame)]
	}
	return frame[:len(frame):len(frame)], err
}
