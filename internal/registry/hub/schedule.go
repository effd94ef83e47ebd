package hub

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/protocol/follow"
)

const (
	// Followers are divided into groups, one of which gets its heartbeat on each tick.
	groups = 20
	tick   = follow.Heartbeat / groups

	// After a topic has woken its followers, it collects changes for quietPerFollower times their
	// number, but for minQuiet at least and maxQuiet at most.
	quietPerFollower = 150 * time.Microsecond
	minQuiet         = 50 * time.Millisecond
	maxQuiet         = 500 * time.Millisecond

	// More than maxWokenAtOnce followers are woken in batches. On a busy member they grow so that
	// a follower waits about wakeDelay. It would leave the member if its heartbeat came too late.
	maxWokenAtOnce = 64
	batchSize      = 32
	wakeDelay      = 2 * time.Second

	// authInterval is the least time between two announcements of the authorization epoch, so that
	// a series of changes to users and roles does not wake every follower each time.
	authInterval = time.Second
)

// A schedule holds the work that the hub does at a later time.
type schedule struct {
	nextTick time.Time // zero while there are no followers
	group    int       // the group of the last heartbeat

	deferred []*topic // topics that have changed during their quiet time

	wakeQueue []*follower // followers to wake in batches

	announced   follow.Auth
	announcedAt time.Time
}

// runDue does the work that is due, and returns when there will be more, or zero.
func (h *Hub) runDue(now time.Time) (next time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.deltas.expire(now, (*topic).dropDelta)
	h.states.expire(now, (*topic).dropState)
	if h.streams.Load() == 0 {
		h.schedule = schedule{}
		h.deltas.items, h.deltas.bytes, h.states.items, h.states.bytes = nil, 0, nil, 0
		return time.Time{}
	}
	if len(h.unbuilt) > 0 && !h.states.full() {
		chanutil.Signal(h.work)
	}
	if !now.Before(h.nextTick) {
		// Keep the pace after a late tick, but do not make up for a long pause.
		if h.nextTick = h.nextTick.Add(tick); h.nextTick.Before(now.Add(-follow.Heartbeat)) {
			h.nextTick = now.Add(tick)
		}
		h.beat(now)
	}
	next = h.nextTick
	h.deferred = slices.DeleteFunc(h.deferred, func(t *topic) bool {
		if now.Before(t.quietUntil) {
			next = earlier(next, t.quietUntil)
			return false
		}
		t.deferred = false
		h.wakeTopic(t, now)
		return true
	})
	return next
}

// wakeBatch wakes the first followers in the queue. The last batch took the given time.
func (h *Hub) wakeBatch(took time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	share := int(float64(len(h.wakeQueue)) * took.Seconds() / wakeDelay.Seconds())
	batch := h.wakeQueue[:min(max(batchSize, share), len(h.wakeQueue))]
	for _, f := range batch {
		f.queued = false
		f.wake()
	}
	clear(batch)
	if h.wakeQueue = h.wakeQueue[len(batch):]; len(h.wakeQueue) > 0 {
		chanutil.Signal(h.work)
	}
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

// beat starts the heartbeats of the next group, ends its stalled streams, and announces a new
// authorization epoch to all followers.
func (h *Hub) beat(now time.Time) {
	h.group = (h.group + 1) % groups
	for f := range h.followers[h.group] {
		if since := f.blockedSince.Load(); since != nil && now.Sub(*since) > budget.StallTime {
			f.dropSlow()
		}
		h.enlist(f)
	}
	if auth := h.member.Auth(); auth != h.announced && now.Sub(h.announcedAt) >= authInterval {
		h.announced = auth
		for f := range h.allFollowers {
			if f.access != nil && f.told != auth {
				h.announcedAt = now
				h.wakeSoon(f)
			}
		}
	}
}

// wakeTopic wakes the followers of a changed topic, now or at the end of its quiet time.
func (h *Hub) wakeTopic(t *topic, now time.Time) {
	if t.deferred {
		return
	}
	if now.Before(t.quietUntil) {
		t.deferred, h.deferred = true, append(h.deferred, t)
		chanutil.Signal(h.work)
		return
	}
	t.quietUntil = now.Add(min(max(time.Duration(len(t.subs))*quietPerFollower, minQuiet), maxQuiet))
	for _, s := range t.subs {
		switch {
		case !s.changed:
		case len(t.subs) > maxWokenAtOnce:
			h.wakeSoon(s.follower)
		default:
			s.follower.wake()
		}
	}
}

func (h *Hub) wakeAll() {
	for f := range h.allFollowers {
		h.wakeSoon(f)
	}
}

// wakeSoon wakes f in a batch.
func (h *Hub) wakeSoon(f *follower) {
	if f.queued {
		return
	}
	if f.queued, h.wakeQueue = true, append(h.wakeQueue, f); len(h.wakeQueue) == 1 {
		chanutil.Signal(h.work)
	}
}
