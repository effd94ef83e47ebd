package hub

import (
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/protocol/follow"
)

const (
	// A frame takes no more answers once they have answerBytes. A single state may be larger.
	answerBytes = 256 << 10
	// lookahead is the number of one follower's topics that may wait to be built, so that a follower
	// with many topics does not delay the others.
	lookahead = 64
	// maxAnswers bounds the time for which one frame locks the hub.
	maxAnswers = 1024
)

var errExcess = fmt.Errorf("a stream may follow at most %d topics: follow the whole registry instead", follow.MaxTopics)

// A frame is ready to be sent. Its updates are shared with other followers.
type frame struct {
	follow.Frame
	confirmed time.Time // set if Current is
	parts     [][]byte  // a place for the header, followed by the encoded updates
	answered  int       // bytes of the answers to subscriptions

	// Most frames need no other memory.
	inline [3][]byte
	header [32]byte
}

// reset empties the frame, so that it keeps no update in memory.
func (fr *frame) reset() {
	*fr = frame{}
	fr.parts = fr.inline[:1]
}

func (fr *frame) addLog(entries []logEntry) (size int) {
	for _, e := range entries {
		fr.parts, size = append(fr.parts, e.update), size+len(e.update)
	}
	return size
}

// nextFrame returns everything that the client lacks and can be sent now, or nil. The caller holds
// hub.mu, and has checked the follower's access in the current epoch.
func (f *follower) nextFrame() *frame {
	h := f.hub
	if f.awaitsStates() {
		return nil
	}
	fr := &f.frame
	fr.reset()
	for _, s := range f.changed {
		s.changed = false
		if s.ended {
			continue
		}
		if t := s.topic; t.isFarBehind(s.seq) {
			fr.parts, fr.answered, s.seq = append(fr.parts, t.state), fr.answered+len(t.state), t.stateSeq
			h.updates[follow.Complete]++
		}
		entries, _ := s.topic.since(s.seq)
		fr.addLog(entries)
		s.seq = s.topic.seq
		h.updates[follow.Delta] += uint64(len(entries))
	}
	clear(f.changed)
	f.changed = f.changed[:0]
	f.answerPending(fr)

	// Until a subscription is answered, the client may be using an older state of its topic.
	answeredUpTo := func(round uint64) bool { return len(f.pending) == 0 || f.pending[0].round > round }
	if f.due.sync > f.sent.sync && answeredUpTo(f.due.syncRound) {
		fr.Synced, f.sent.sync = f.due.sync, f.due.sync
	}
	if f.due.ack > f.sent.ack && answeredUpTo(f.due.ack) {
		fr.Ack, f.sent.ack = f.due.ack, f.due.ack
	}
	if fr.Current = f.heartbeat || fr.answered > 0 || fr.Synced > 0; fr.Current {
		fr.confirmed, f.heartbeat = h.confirmed, false
	}
	cluster := h.view.localCluster
	if f.access.far {
		cluster = h.view.cluster
	}
	if cluster != f.cluster && (fr.Current || f.shape != h.view.shape) {
		fr.Cluster, f.cluster, f.shape = new(*cluster), cluster, h.view.shape
		fr.Cluster.Filtered = !f.access.whole
	}
	if len(fr.parts) == 1 && !fr.Current && fr.Cluster == nil && fr.Ack == 0 && f.told == f.checked {
		return nil
	}
	fr.Rev, fr.Auth, f.told = h.view.local.Rev(), f.checked, f.checked
	h.frames++
	return fr
}

// awaitsStates asks for the complete states that must replace the follower's backlogs, and reports
// whether any is missing. A frame cannot leave out a changed topic.
func (f *follower) awaitsStates() (missing bool) {
	for _, s := range f.changed {
		if t := s.topic; !s.ended && t.isFarBehind(s.seq) && (t.state == nil || t.isFarBehind(t.stateSeq)) {
			f.hub.want(t)
			missing = true
		}
	}
	return missing
}

// answerPending answers subscriptions in the order of their arrival, and asks for the states that
// the next ones need.
func (f *follower) answerPending(fr *frame) {
	done, waiting := 0, 0
	for i, s := range f.pending {
		if !s.ended && s.round > f.round || waiting == lookahead {
			break
		}
		if fr.answered > answerBytes || i == maxAnswers {
			f.again = waiting == 0
			break
		}
		switch {
		case s.ended && waiting == 0:
			done++
		case s.ended:
		case waiting > 0:
			waiting++
			if f.authorize(s) == nil {
				f.prepare(s)
			}
		case f.answer(fr, s):
			done++
		default:
			waiting++
		}
	}
	clear(f.pending[:done])
	if f.pending = f.pending[done:]; len(f.pending) == 0 {
		f.pending = nil
	}
}

// authorize attaches s to its topic, or returns the update that refuses it.
func (f *follower) authorize(s *subscription) *follow.Update {
	if s.topic != nil {
		return nil
	}
	refusal := &follow.Update{Topic: s.name, Mode: follow.Denied}
	err := s.name.Validate()
	if err == nil {
		err = f.access.check(s.name)
		refusal.Forbidden = err != nil
	}
	if err == nil && s.excess {
		err = errExcess
	}
	if err != nil {
		refusal.Reason = err.Error()
		return refusal
	}
	f.hub.attach(s)
	return nil
}

// prepare returns the answer to s: a complete state, or nil if the client's state will do, and the
// deltas to that state. If the answer needs a state that is not cached, it asks for the state.
func (f *follower) prepare(s *subscription) (state []byte, deltas []logEntry, ok bool) {
	t := s.topic
	if deltas, ok = t.from(s.digest); ok {
		return nil, deltas, true
	}
	if t.state != nil {
		if deltas, ok = t.since(t.stateSeq); ok {
			return t.state, deltas, true
		}
	}
	f.hub.want(t)
	return nil, nil, false
}

// answer adds the answer to s to the frame, and reports whether it could.
func (f *follower) answer(fr *frame, s *subscription) bool {
	h := f.hub
	add := func(mode follow.Mode, update []byte) {
		fr.parts, fr.answered = append(fr.parts, update), fr.answered+len(update)
		h.updates[mode]++
	}
	if refusal := f.authorize(s); refusal != nil {
		add(follow.Denied, encodeUpdate(refusal, nil))
		f.unsubscribe(s)
		return true
	}
	state, deltas, ok := f.prepare(s)
	switch {
	case !ok:
		return false
	case state != nil:
		add(follow.Complete, state)
	default:
		add(follow.Unchanged, encodeUpdate(&follow.Update{Topic: s.name, Mode: follow.Unchanged, Digest: s.digest, Rev: s.topic.rev}, nil))
	}
	fr.answered += fr.addLog(deltas)
	h.updates[follow.Delta] += uint64(len(deltas))
	s.answered, s.seq = true, s.topic.seq
	return true
}
