package member

import (
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/protocol/presence"
)

const (
	// presenceEvery is how often a member checks its hosts.
	presenceEvery = 250 * time.Millisecond
	// programGrace is how long a program that has closed its connection has to open another.
	programGrace = 500 * time.Millisecond
	// Beyond maxFastProbedHosts agents, the kernel probes one only after slowProbeAfter. An agent's other
	// streams are seldom silent for that long, so those hosts cost no packets.
	maxFastProbedHosts = 400
	slowProbeAfter     = 6 * time.Second
	// maxPause is the longest delay of a round after which a member still trusts what it saw.
	maxPause = time.Second
)

// A trackedHost is the holder of a stream that is open or has just ended.
type trackedHost struct {
	presence.Hello
	authorize func(*machine.View) error
	// proxied is set if the connection ends at a proxy. Its loss then says nothing about the host.
	proxied bool
	// silence returns how long the peer's kernel has been silent, or false if the connection is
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
	lost   bool      // the stream has ended with the holder's death
	judged bool      // the present silence needs no further action
}

// isSidecar reports whether h is a directly connected registrar.
func (h *trackedHost) isSidecar() bool { return h.Registrar && !h.Relayed && !h.proxied }

// A presenceTracker lists a member's hosts. It is safe for concurrent use.
type presenceTracker struct {
	joined chan struct{} // signalled when the tracker stops being empty
	// crowded reports whether many hosts wait for the member. A missing host may be one of them.
	crowded  func() bool
	sidecars *sidecarSet

	mu     sync.Mutex
	hosts  map[int64][]*trackedHost // by lease, which programs can share
	agents int                      // how many of the hosts are agents
	// doubted is when the member was last paused or without a quorum. Hosts that went silent before
	// then may have been unable to reach it, so only the expiry of their leases counts against them.
	doubted time.Time
}

func newPresenceTracker() *presenceTracker {
	return &presenceTracker{
		joined: make(chan struct{}, 1), crowded: func() bool { return false }, hosts: map[int64][]*trackedHost{},
		sidecars: newSidecarSet(),
	}
}

// join adds h. It replaces the earlier hosts with its lease, except for the open streams of programs.
func (t *presenceTracker) join(h *trackedHost, ttl time.Duration, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, earlier := range slices.Clone(t.hosts[h.Lease]) {
		if !earlier.broken.IsZero() || !earlier.Program && !h.Program {
			t.remove(earlier)
		}
	}

	unit := max(time.Second, ttl/30)
	h.idle = max(presence.ProbeAfter, 2*unit)
	if h.IsAgent() {
		if t.agents++; t.agents > maxFastProbedHosts {
			h.idle = max(h.idle, slowProbeAfter)
		}
	}
	h.late, h.grace, h.heard = h.idle+2*unit+presenceEvery, h.idle+unit, now
	if h.Program {
		h.grace = programGrace
	}
	t.hosts[h.Lease] = append(t.hosts[h.Lease], h)
	if h.Registrar {
		t.sidecars.set(h.Lease, h.isSidecar())
	}
	chanutil.Signal(t.joined)
}

// leave records the end of h's stream. A broken connection counts only against an agent.
func (t *presenceTracker) leave(h *trackedHost, end presence.End, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	h.broken, h.lost = now, end == presence.Lost || end == presence.Silent
	if end == presence.Silent {
		h.grace = 0 // the relay has waited
	}
	if end == presence.Goodbye && h.isSidecar() {
		t.sidecars.set(h.Lease, false)
	}
	if end == presence.Goodbye || !h.lost && (!h.IsAgent() || h.judged || h.proxied) {
		t.remove(h)
	}
}

func (t *presenceTracker) remove(h *trackedHost) {
	same := t.hosts[h.Lease]
	i := slices.Index(same, h)
	if i < 0 {
		return
	}

	// Leave the slice unchanged, because check may be iterating over it.
	t.hosts[h.Lease] = slices.Concat(same[:i], same[i+1:])
	if len(same) == 1 {
		delete(t.hosts, h.Lease)
	}
	if h.IsAgent() {
		t.agents--
	}
}

// all iterates over the hosts. The caller must hold mu.
func (t *presenceTracker) all(yield func(*trackedHost) bool) {
	for _, same := range t.hosts {
		for _, h := range same {
			if !yield(h) {
				return
			}
		}
	}
}

// ownSidecars returns the leases of the registrars that are directly connected to this member.
func (t *presenceTracker) ownSidecars() (leases []int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for h := range t.all {
		if h.isSidecar() && h.broken.IsZero() {
			leases = append(leases, h.Lease)
		}
	}
	return leases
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
	for h := range t.all {
		if h.broken.IsZero() && now.Sub(h.heard) < h.late || !h.broken.IsZero() && now.Sub(h.broken) < h.grace {
			continue
		}
		silence, connected := h.silence()
		switch {
		case h.lost:
			// A death is certain even if the member was paused, but a successor needs time to connect.
			if now.Sub(t.doubted) >= maxPause {
				missing = append(missing, h)
			}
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
		case now.Sub(h.probed) >= presence.ProbeTimeout:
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
	return slices.ContainsFunc(t.hosts[lease], func(h *trackedHost) bool {
		if !h.broken.IsZero() {
			return false
		}
		silence, connected := h.silence()
		return connected && silence < h.late
	})
}
