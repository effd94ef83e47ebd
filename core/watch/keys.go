package watch

// Keys returns the first key of each watcher's range.
func (s *Stream) Keys() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	keys := make([]string, 0, len(s.mu.watchers))
	for _, w := range s.mu.watchers {
		keys = append(keys, w.keys.Begin())
	}
	return keys
}

// Key returns the first key of one watcher's range, or "" if the watcher is gone.
func (s *Stream) Key(id int64) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if w := s.mu.watchers[id]; w != nil {
		return w.keys.Begin()
	}
	return ""
}
