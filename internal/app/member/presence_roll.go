package member

import (
	"sync"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/chanutil"
)

const (
	// rollEvery is how often a member checks its attendees.
	rollEvery = 250 * time.Millisecond
	// pokeLead is how long a silent host has to acknowledge a message before it counts as missing.
	// The kernel repeats the message several times meanwhile, so that lost packets do not matter.
	pokeLead = 900 * time.Millisecond
	// Beyond crowd attendees, the kernel probes a host only after crowdIdle. An agent's other streams
	// are seldom silent for that long, so those hosts cost no packets.
	crowd     = 400
	crowdIdle = 6 * time.Second
	// maxPause is the longest delay of a round after which a member still trusts what it saw.
	maxPause = time.Second
)

// An attendee is an agent that holds a stream for its lease, or whose stream has just broken.
type attendee struct {
	lease     int64
	authorize func(*machine.View) error
	// proxied is set if the connection ends at a proxy. Its loss then says nothing about the host.
	proxied bool
	// silence returns how long the agent's kernel has been silent, or false if the connection is
	// closed. poke sends a message, and does not block.
	silence func() (time.Duration, bool)
	poke    func()

	// The kernel probes the host after idle. The host is poked after a silence of late, and is
	// missing if it stays silent. It is also missing if it has not returned grace after a broken
	// connection.
	idle, late, grace time.Duration

	heard  time.Time // the last known sign of life
	poked  time.Time // zero unless the host was poked since then
	broken time.Time // zero while the stream is open
	judged bool      // the present silence needs no further action
}

// A roll lists a member's attendees. It is safe for concurrent use.
type roll struct {
	joined chan struct{} // signalled when the roll stops being empty
	// crowded reports whether many hosts wait for the member. A missing host may be one of them.
	crowded func() bool

	mu        sync.Mutex
	attendees map[int64]*attendee // by lease
	// doubted is when the member was last paused or without a quorum. Hosts that went silent before
	// then may have been unable to reach it, so only the expiry of their leases counts against them.
	doubted time.Time
}

func newRoll() *roll {
	return &roll{joined: make(chan struct{}, 1), crowded: func() bool { return false }, attendees: map[int64]*attendee{}}
}

// join adds a, in place of any earlier attendee with its lease.
func (r *roll) join(a *attendee, ttl time.Duration, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	unit := max(time.Second, ttl/30)
	a.idle = 2 * unit
	if len(r.attendees) >= crowd {
		a.idle = max(a.idle, crowdIdle)
	}
	a.late, a.grace, a.heard = a.idle+2*unit+rollEvery, a.idle+unit, now
	r.attendees[a.lease] = a
	chanutil.Signal(r.joined)
}

// leave records the end of a's stream.
func (r *roll) leave(a *attendee, goodbye bool, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	a.broken = now
	if goodbye || a.judged || a.proxied {
		r.remove(a)
	}
}

func (r *roll) remove(a *attendee) {
	if r.attendees[a.lease] == a {
		delete(r.attendees, a.lease)
	}
}

func (r *roll) isEmpty() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.attendees) == 0
}

// doubt excuses all hosts that are silent now.
func (r *roll) doubt(now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.doubted = now
}

// call pokes the hosts that are late, and reports whether there were any. It returns those that are
// missing, and does so again until they are passed to settle.
func (r *roll) call(now time.Time) (missing []*attendee, poked bool) {
	if r.crowded() {
		return nil, false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, a := range r.attendees {
		if a.broken.IsZero() && now.Sub(a.heard) < a.late || !a.broken.IsZero() && now.Sub(a.broken) < a.grace {
			continue
		}
		silence, connected := a.silence()
		switch {
		case !a.broken.IsZero():
			// An agent that keeps its connection has only moved its stream to another member.
			if connected || a.broken.Before(r.doubted.Add(maxPause)) {
				r.remove(a)
			} else {
				missing = append(missing, a)
			}
		case !connected: // the stream is about to end
		case silence < a.late:
			a.heard, a.poked, a.judged = now.Add(-silence), time.Time{}, false
		case a.judged || a.proxied || now.Add(-silence).Before(r.doubted):
		case a.poked.IsZero():
			a.poke()
			a.poked, poked = now, true
		case now.Sub(a.poked) >= pokeLead:
			missing = append(missing, a)
		}
	}
	return missing, poked
}

// settle records that the absence of the attendees has been dealt with.
func (r *roll) settle(missing []*attendee) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, a := range missing {
		a.judged = true
		if !a.broken.IsZero() {
			r.remove(a)
		}
	}
}

// hears reports whether the holder of a lease is in contact with this member.
func (r *roll) hears(lease int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	a := r.attendees[lease]
	if a == nil || !a.broken.IsZero() {
		return false
	}
	silence, connected := a.silence()
	return connected && silence < a.late
}
