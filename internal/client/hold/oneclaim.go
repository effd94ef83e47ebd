package hold

import (
	"sync"
	"time"
)

// OneClaim is the internal option of queue.New. If Search is set, each consumer of the queue is for
// a single claim, and campaigns for the dispatcher's role only if it has to wait. Its session must
// end with the claim, or at once if there is none.
type OneClaim struct {
	// Search may be shared by all Queue values with the same name.
	Search *DueSearch
}

// dueSearchTime bounds how long a new delay can hide the end of another from a [DueSearch].
const dueSearchTime = 500 * time.Millisecond

// fullSearchTime is the least time between two searches that read every delayed item.
const fullSearchTime = time.Minute

// A DueSearch remembers the last search of a queue for items whose delay has ended. The zero value
// is ready for concurrent use.
type DueSearch struct {
	mu     sync.Mutex
	ended  time.Time
	delays int64
	full   time.Time // start of the last full search
}

// Record notes a completed search of a queue that had the given number of running delays.
func (s *DueSearch) Record(delays int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ended, s.delays = time.Now(), delays
}

// IsCurrent reports whether the search is recent, and the number of delays has not fallen since.
func (s *DueSearch) IsCurrent(delays int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.delays = max(s.delays, delays)
	return delays == s.delays && time.Since(s.ended) < dueSearchTime
}

// StartFull reports whether it is time for a search that reads every delayed item, and if so notes
// its start. Each waiting HTTP request becomes a new dispatcher, and must not repeat that work.
func (s *DueSearch) StartFull() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.full) < fullSearchTime {
		return false
	}
	s.full = time.Now()
	return true
}
