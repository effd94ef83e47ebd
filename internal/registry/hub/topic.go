package hub

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/protocol/follow"
)

// buildTime is how long the hub builds complete states before it looks for changes again.
const buildTime = 2 * time.Millisecond

// A topic is the state of a follow.Topic for the callers that see the same records in it. It exists
// while it has subscriptions.
type topic struct {
	name   follow.Topic
	access *access
	subs   []*subscription

	built  bool // the next three fields are set
	digest uint64
	rev    int64
	size   int // bytes of the encoded records

	seq uint64     // number of deltas so far
	log []logEntry // the latest deltas

	state    []byte // the encoded complete state after stateSeq deltas; nil if it is not cached
	stateSeq uint64
	queued   bool // listed in Hub.unbuilt

	quietUntil time.Time // when the followers may be woken again
	deferred   bool      // listed in Hub.deferred
}

type logEntry struct {
	from   uint64 // the digest before the delta
	update []byte
}

// since returns the deltas after the first seq, and reports whether the log has them all.
func (t *topic) since(seq uint64) ([]logEntry, bool) {
	if n := t.seq - seq; n <= uint64(len(t.log)) {
		return t.log[len(t.log)-int(n):], true
	}
	return nil, false
}

// isFarBehind reports whether the deltas after the first seq are gone, or are much larger than the
// complete state.
func (t *topic) isFarBehind(seq uint64) bool {
	entries, ok := t.since(seq)
	room := t.size + smallAnswers
	for i := 0; i < len(entries) && room >= 0; i++ {
		room -= len(entries[i].update)
	}
	return !ok || room < 0 && len(entries) > 1
}

// from returns the deltas that follow the state with the given digest. It reports false if they are
// not known, or if the complete state is smaller.
func (t *topic) from(digest uint64) ([]logEntry, bool) {
	if !t.built || digest == t.digest {
		return nil, t.built
	}
	for i, size := len(t.log)-1, 0; i >= 0; i-- {
		if size += len(t.log[i].update); size > t.size {
			break
		}
		if t.log[i].from == digest {
			return t.log[i:], true
		}
	}
	return nil, false
}

// attach adds s to its topic, which it creates if necessary. The caller holds h.mu.
func (h *Hub) attach(s *subscription) {
	variants, a := h.topics[s.name], s.follower.access
	if i := slices.IndexFunc(variants, func(t *topic) bool { return t.access.shares(a, s.name) }); i >= 0 {
		s.topic = variants[i]
	} else {
		s.topic = &topic{name: s.name, access: a}
		h.topics[s.name] = append(slices.Clip(variants), s.topic)
	}
	s.index, s.topic.subs = len(s.topic.subs), append(s.topic.subs, s)
	h.subscriptions++
}

// detach removes s from its topic, if it has one. The caller holds h.mu.
func (h *Hub) detach(s *subscription) {
	t := s.topic
	if t == nil {
		return
	}
	last := len(t.subs) - 1
	t.subs[s.index], t.subs[last].index = t.subs[last], s.index
	t.subs[last], t.subs, s.topic = nil, t.subs[:last], nil
	h.subscriptions--
	if last > 0 {
		return
	}
	if others := slices.DeleteFunc(slices.Clone(h.topics[t.name]), func(o *topic) bool { return o == t }); len(others) > 0 {
		h.topics[t.name] = others
	} else {
		delete(h.topics, t.name)
	}
}

// publish applies a delta to its topic. The caller holds h.working and h.mu.
func (h *Hub) publish(d *delta, rev int64, now time.Time) {
	t := d.topic
	from := t.digest
	t.digest, t.size, t.rev = t.digest+d.digest, t.size+d.size, max(t.rev, rev)
	update := encodeUpdate(&follow.Update{Topic: t.name, Digest: t.digest, Rev: t.rev}, d.body)
	t.seq, t.log = t.seq+1, append(t.log, logEntry{from, update})
	h.deltas.add(t, update, now)
	for _, s := range t.subs {
		if s.answered && !s.changed {
			s.changed, s.follower.changed = true, append(s.follower.changed, s)
		}
	}
	h.wakeTopic(t, now)
}

func encodeUpdate(u *follow.Update, body []byte) []byte {
	const header = 40
	return follow.AppendUpdate(make([]byte, 0, header+len(u.Topic.DC)+len(u.Topic.NS)+len(u.Topic.Name)+len(body)), u, body)
}

// want asks for the complete state of t. The caller holds h.mu.
func (h *Hub) want(t *topic) {
	if !t.queued {
		t.queued, h.unbuilt = true, append(h.unbuilt, t)
		chanutil.Signal(h.work)
	}
}

// build builds wanted states for a short time, and then wakes the followers that wait for them. It
// does nothing while the cache of states is full.
func (h *Hub) build() {
	h.working.Lock()
	defer h.working.Unlock()
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.streams.Load() == 0 {
		h.view, h.unbuilt = nil, nil
	}
	var (
		built []*topic
		body  []byte
	)
	for start := time.Now(); len(h.unbuilt) > 0 && !h.states.full(); {
		if time.Since(start) > buildTime {
			chanutil.Signal(h.work)
			break
		}
		t := h.unbuilt[0]
		h.unbuilt[0], h.unbuilt = nil, h.unbuilt[1:]
		if len(t.subs) == 0 {
			continue
		}
		h.mu.Unlock()
		u := follow.Update{Topic: t.name, Mode: follow.Complete, Digest: follow.EmptyDigest, Rev: max(t.rev, h.view.revOf(t.name))}
		body = body[:0]
		for r := range h.view.records(t) {
			var hash uint64
			body, hash = follow.AppendRecord(body, r)
			u.Digest += hash
		}
		state := encodeUpdate(&u, body)
		h.mu.Lock()
		t.built, t.digest, t.rev, t.size = true, u.Digest, u.Rev, len(body)
		t.queued, t.state, t.stateSeq = false, state, t.seq
		h.states.add(t, state, time.Now())
		h.builds++
		built = append(built, t)
	}
	for _, t := range built {
		for _, s := range t.subs {
			if !s.answered || s.changed {
				s.follower.wake()
			}
		}
	}
}

// A retention bounds the age and the total size of the deltas, or of the complete states, that the
// topics hold. It lists them from oldest to newest.
type retention struct {
	limit int
	// Nothing is dropped before minAge, so that followers have time to take it.
	minAge, maxAge time.Duration

	items []retained
	bytes int
}

type retained struct {
	topic *topic
	size  int
	at    time.Time
}

func (r *retention) add(t *topic, encoded []byte, now time.Time) {
	size := cap(encoded) + topicCost // an item may keep an abandoned topic in memory
	r.items, r.bytes = append(r.items, retained{t, size, now}), r.bytes+size
}

func (r *retention) full() bool { return r.bytes > r.limit }

// expire calls drop for the topic of each item that must go.
func (r *retention) expire(now time.Time, drop func(*topic)) {
	for len(r.items) > 0 {
		first := r.items[0]
		if age := now.Sub(first.at); age < r.minAge || age < r.maxAge && !r.full() {
			return
		}
		drop(first.topic)
		r.items[0], r.items, r.bytes = retained{}, r.items[1:], r.bytes-first.size
	}
}

func (t *topic) dropDelta() {
	if t.log[0], t.log = (logEntry{}), t.log[1:]; len(t.log) == 0 {
		t.log = nil
	}
}

func (t *topic) dropState() { t.state = nil }
