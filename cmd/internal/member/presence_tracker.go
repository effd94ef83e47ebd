package member

import (
	"sync"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/chanutil"
)

const (
	// presenceEvery is how often a member checks its hosts.
	presenceEvery = 250 * time.Millisecond
	// probeTimeout is how long a silent host has to acknowledge a message before it counts as missing.
	// The kernel repeats the message several times meanwhile, so that lost packets do not matter.
	probeTimeout = 900 * time.Millisecond
	// Beyond maxFastProbedHosts hosts, the kernel probes a host only after slowProbeAfter. An agent's other streams
	// are seldom silent for that long, so those hosts cost no packets. Agents and registrars are
	// counted separately.
	maxFastProbedHosts = 400
	slowProbeAfter     = 6 * time.Second
	// maxPause is the longest delay of a round after which a member still trusts what it saw.
	maxPause = time.Second
)

// A trackedHost is an agent or registrar that holds a stream for its lease, or whose stream has just
// broken.
type trackedHost struct {
	lease     int64
	registrar bool
	authorize func(*machine.View) error
	// proxied is set if the connection ends at a proxy. Its loss then says nothing about the host.
	proxied bool
	// silence returns how long the agent's kernel has been silent, or false if the connection is
	// closed. probe sends a message, and does not block.
	silence func() (time.Duration, bool)
	probe   func()

	// The kernel probes the host after idle. The host is probed after a silence of late, and is
	// missing if it stays silent. It is also missing if it has not returned grace after a broken
	// connection.
	idle, late, grace time.Duration

	heard  time.Time // the last known sign of life
	probed time.Time // zero unless the host was probed since then
	broken time.Time // zero while the stream is open
	judged bool      // the present silence needs no further action
}

// A presenceTracker lists a member's hosts. It is safe for concurrent use.
type presenceTracker struct {
	joined chan struct{} // signalled when the tracker stops being empty
	// crowded reports whether many hosts wait for the member. A missing host may be one of them.
	crowded func() bool

	mu    sync.Mutex
	hosts map[int64]*trackedHost // by lease
	// registrars is how many of the hosts are registrars.
	registrars int
	// doubted is when the member was last paused or without a quorum. Hosts that went silent before
	// then may have been unable to reach it, so only the expiry of their leases counts against them.
	doubted time.Time
}

func newPresenceTracker() *presenceTracker {
	return &presenceTracker{
		joined: make(chan struct{}, 1), crowded: func() bool { return false }, hosts: map[int64]*trackedHost{},
	}
}

// join adds h, in place of any earlier host with its lease.
func (t *presenceTracker) join(h *trackedHost, ttl time.Duration, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if earlier := t.hosts[h.lease]; earlier != nil {
		t.remove(earlier)
	}

	others := len(t.hosts) - t.registrars
	if h.registrar {
		others = t.registrars
		t.registrars++
	}

	unit := max(time.Second, ttl/30)
	h.idle = 2 * unit
	if others >= maxFastProbedHosts {
		h.idle = max(h.idle, slowProbeAfter)
	}
	h.late, h.grace, h.heard = h.idle+2*unit+presenceEvery, h.idle+unit, now
	t.hosts[h.lease] = h
	chanutil.Signal(t.joined)
}

// leave records the end of h's stream.
func (t *presenceTracker) leave(h *trackedHost, goodbye bool, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	h.broken = now
	if goodbye || h.judged || h.proxied {
		t.remove(h)
	}
}

func (t *presenceTracker) remove(h *trackedHost) {
	if t.hosts[h.lease] != h {
		return
	}

	delete(t.hosts, h.lease)
	if h.registrar {
		t.registrars--
	}
}

func (t *presenceTracker) isEmpty() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.hosts) == 0
}

// doubt excuses all hosts that are silent now.
func (t *presenceTracker) doubt(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.doubted = now
}

// check probes the hosts that are late, and reports whether there were any. It returns those that are
// missing, and does so again until they are passed to settle.
func (t *presenceTracker) check(now time.Time) (missing []*trackedHost, probed bool) {
	if t.crowded() {
		return nil, false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, h := range t.hosts {
		if h.broken.IsZero() && now.Sub(h.heard) < h.late || !h.broken.IsZero() && now.Sub(h.broken) < h.grace {
			continue
		}
		silence, connected := h.silence()
		switch {
		case !h.broken.IsZero():
			// An agent that keeps its connection has only moved its stream to another member.
			if connected || h.broken.Before(t.doubted.Add(maxPause)) {
				t.remove(h)
			} else {
				missing = append(missing, h)
			}
		case !connected: // the stream is about to end
		case silence < h.late:
			h.heard, h.probed, h.judged = now.Add(-silence), time.Time{}, false
		case h.judged || h.proxied || now.Add(-silence).Before(t.doubted):
		case h.probed.IsZero():
			h.probe()
			h.probed, probed = now, true
		case now.Sub(h.probed) >= probeTimeout:
			missing = append(missing, h)
		}
	}
	return missing, probed
}

// settle records that the absence of the hosts has been dealt with.
func (t *presenceTracker) settle(missing []*trackedHost) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, h := range missing {
		h.judged = true
		if !h.broken.IsZero() {
			t.remove(h)
		}
	}
}

// hears reports whether the holder of a lease is in contact with this member.
func (t *presenceTracker) hears(lease int64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	h := t.hosts[lease]
	if h == nil || !h.broken.IsZero() {
		return false
	}
	silence, connected := h.silence()
	return connected && silence < h.late
}
