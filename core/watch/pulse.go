package watch

// maxSignals is the number of queued control responses from which Signal and SignalProgress do
// nothing, so that they cannot grow the queue of a client that has stopped reading.
const maxSignals = 4

// Signal wakes the stream's reader with a response that has the given watch ID and no other
// meaning. It may do nothing if responses are already waiting.
func (s *Stream) Signal(id int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.mu.closed && s.mu.controls < maxSignals {
		s.controlLocked(nil, Response{WatchID: id})
	}
}

// SignalProgress is like RequestProgress, but the response has the given watch ID. It also serves a
// stream without watchers, and a watcher that starts at the next revision. It may do nothing if
// responses are already waiting.
func (s *Stream) SignalProgress(id int64) {
	h := s.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed || s.mu.behind > 0 || s.mu.controls >= maxSignals {
		return
	}
	rev := h.Rev()
	for _, w := range s.mu.watchers {
		if w.start > rev+1 {
			return
		}
	}
	s.controlLocked(nil, Response{WatchID: id, Rev: rev})
}
