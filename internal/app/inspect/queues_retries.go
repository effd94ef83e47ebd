package inspect

import (
	"bytes"
	"maps"
	"strconv"
	"sync"
	"time"

	"github.com/musterhq/muster/core/mvcc"
)

const (
	// minAttempts is the attempt from which an item counts as retried. An item that has failed once
	// may just have been told to wait.
	minAttempts = 3
	// maxHeldPerScrape limits the claimed and delayed items that a scrape searches, in all queues.
	maxHeldPerScrape = 50_000
	// maxReadyPerQueue limits the ready items that a scrape searches. A retried item keeps its place
	// in the order, so it returns to the front.
	maxReadyPerQueue = 10
)

// A retryTracker measures for how long the items of each queue have been retried.
//
// An item records when it was put, but not when it began to fail, and a delay or a backlog may lie
// in between. So the tracker picks one retried item of a queue, and follows it from scrape to scrape
// until it is completed or dead. Only then does it search for another. It ignores permissions.
type retryTracker struct {
	mu     sync.Mutex
	queues map[string]retrySearch
}

// A retrySearch has either found an item or stopped at a key. The zero value has not begun.
type retrySearch struct {
	id    string
	rev   int64     // the revision of the attempt that was found
	since time.Time // the time of rev
	next  string    // the key under held/ at which to continue
}

// measure returns for how long an item has been retried, for each of the named queues that has such
// an item. The function age dates a revision.
func (t *retryTracker) measure(r *reader, names []string, age func(rev int64) time.Duration) map[string]time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.queues == nil {
		t.queues = map[string]retrySearch{}
	}
	maps.DeleteFunc(t.queues, func(name string, s retrySearch) bool { return s.isObsolete(r, name) })

	times := map[string]time.Duration{}
	for _, name := range names {
		s := t.queues[name]
		if s.id == "" {
			s = r.searchRetried(name, s.next, maxHeldPerScrape/len(names))
			if s.id != "" {
				s.since = time.Now().Add(-age(s.rev))
			}
			t.queues[name] = s
		}
		if s.id != "" {
			times[name] = time.Since(s.since)
		}
	}
	return times
}

// isObsolete reports whether the next search of the queue must begin anew.
func (s retrySearch) isObsolete(r *reader, queue string) bool {
	if s.id == "" {
		return s.next == "" || !r.exists(page(queue+"/held/", s.next))
	}

	// A dead letter that has been replayed starts again with its first attempt.
	dead := point(queue + "/dead/" + s.id)
	for tombstone := range r.at.Deleted(dead) {
		if tombstone.ModRevision() > s.rev {
			return true
		}
	}
	return r.exists(dead) || !r.exists(point(queue+"/items/"+s.id))
}

// searchRetried looks for the item with the most attempts, among the first ready ones and up to
// limit keys under held/, beginning at the key from.
func (r *reader) searchRetried(queue, from string, limit int) (s retrySearch) {
	most := minAttempts - 1
	examine := func(item mvcc.Record) {
		n := attemptsOf(item)
		if n <= most {
			return
		}
		if id := item.Key()[bytes.LastIndexAny(item.Key(), "/+")+1:]; isItemID(id) {
			most, s.id, s.rev = n, string(id), item.ModRevision()
		}
	}

	for item := range r.at.Live(page(queue+"/held/", from)) {
		if limit == 0 {
			s.next = string(item.Key())
			break
		}
		examine(item)
		limit--
	}

	limit = maxReadyPerQueue
	for item := range r.at.Live(prefix(queue + "/ready/")) {
		examine(item)
		if limit--; limit == 0 {
			break
		}
	}
	return s
}

// attemptsOf returns the number of attempts that an item's state records, or 0 for another value.
func attemptsOf(item mvcc.Record) int {
	rest, ok := bytes.CutPrefix(item.Value(), []byte("1 "))
	if !ok {
		return 0
	}

	number, _, _ := bytes.Cut(rest, []byte(" "))
	n, _ := strconv.Atoi(string(number))
	return n
}
