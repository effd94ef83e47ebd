package inspect

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/musterhq/muster/core/mvcc"
)

const (
	// minAttempts is the attempt from which an item counts as retried. After its first, it may just
	// have been told to wait.
	minAttempts = 2
	// maxHeldPerScrape limits the claimed and delayed items that a scrape searches, in all queues.
	maxHeldPerScrape = 50_000
	// maxReadyPerQueue limits the ready items that a scrape searches. A retried item keeps its place
	// in the order, so it returns to the front.
	maxReadyPerQueue = 10
	// maxFollowed limits the items that are followed in a queue. One would not do, because it may be
	// waiting while another keeps failing.
	maxFollowed = 8
	// maxPause is the longest time between two attempts that counts as retrying. An item that waits
	// for longer has been postponed, and its measurement begins anew.
	maxPause = time.Hour
)

// A retryTracker measures for how long the items of each queue have been retried.
//
// An item records when it was put, but not when it began to fail, and a delay or a backlog may lie
// in between. So the tracker follows a few retried items of a queue from scrape to scrape, and
// measures from the first attempt that it saw to the latest. It ignores permissions.
type retryTracker struct {
	mu     sync.Mutex
	queues map[string]retrySearch
}

// A retrySearch is the state of one queue. The zero value has not begun.
type retrySearch struct {
	followed []retriedItem
	next     string // the key under held/ at which to continue
}

type retriedItem struct {
	id       string
	attempts int
	rev      int64         // the revision at which the latest attempt was seen
	latest   time.Time     // the time of rev
	retried  time.Duration // the time up to latest for which attempts kept coming
}

func compareRetried(a, b retriedItem) int {
	return cmp.Or(cmp.Compare(a.retried, b.retried), cmp.Compare(a.attempts, b.attempts))
}

// measure returns for how long an item has been retried, for each of the named queues that has such
// an item. The function age dates a revision.
func (t *retryTracker) measure(r *reader, names []string, age func(rev int64) time.Duration) map[string]time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.queues == nil {
		t.queues = map[string]retrySearch{}
	}
	for name, s := range t.queues {
		s.followed = slices.DeleteFunc(s.followed, func(item retriedItem) bool { return item.hasEnded(r, name) })
		if s.next != "" && !r.exists(page(name+"/held/", s.next)) {
			s.next = ""
		}
		if r.exists(point(pauseKey(name))) {
			s = retrySearch{} // the measurement begins anew after the resume
		}
		t.queues[name] = s
	}
	maps.DeleteFunc(t.queues, func(_ string, s retrySearch) bool { return len(s.followed) == 0 && s.next == "" })

	times := map[string]time.Duration{}
	for _, name := range names {
		s := t.queues[name]
		s.next = r.searchItems(name, s.next, maxHeldPerScrape/len(names), func(key mvcc.Record) { s.see(key, age) })
		t.queues[name] = s
		if len(s.followed) > 0 {
			times[name] = slices.MaxFunc(s.followed, compareRetried).retried
		}
	}
	return times
}

// see updates the item that has the given key, or begins to follow it. If there is no room, it
// replaces the item that has been retried for the shortest time, provided that it has more attempts.
func (s *retrySearch) see(key mvcc.Record, age func(rev int64) time.Duration) {
	attempts, rev := attemptsOf(key), key.ModRevision()
	id := key.Key()[bytes.LastIndexAny(key.Key(), "/+")+1:]
	if attempts < minAttempts || !isItemID(id) {
		return
	}
	if i := slices.IndexFunc(s.followed, func(item retriedItem) bool { return item.id == string(id) }); i >= 0 {
		s.followed[i].update(attempts, rev, age)
		return
	}

	if len(s.followed) == maxFollowed {
		least := slices.MinFunc(s.followed, compareRetried)
		if attempts <= least.attempts {
			return
		}
		s.followed = slices.DeleteFunc(s.followed, func(item retriedItem) bool { return item.id == least.id })
	}
	latest := time.Now().Add(-age(rev))
	s.followed = append(s.followed, retriedItem{id: string(id), attempts: attempts, rev: rev, latest: latest})
}

// update records the number of attempts that the item had at revision rev.
func (item *retriedItem) update(attempts int, rev int64, age func(rev int64) time.Duration) {
	if attempts <= item.attempts {
		if time.Since(item.latest) > maxPause {
			item.retried = 0
		}
		return
	}

	latest := time.Now().Add(-age(rev))
	if passed := latest.Sub(item.latest); passed/time.Duration(attempts-item.attempts) > maxPause {
		item.retried = 0
	} else {
		item.retried += max(passed, 0)
	}
	item.attempts, item.rev, item.latest = attempts, rev, latest
}

// hasEnded reports whether the item was completed or became a dead letter.
func (item *retriedItem) hasEnded(r *reader, queue string) bool {
	// A dead letter that has been replayed starts again with its first attempt.
	dead := point(queue + "/dead/" + item.id)
	for tombstone := range r.at.Deleted(dead) {
		if tombstone.ModRevision() > item.rev {
			return true
		}
	}
	return r.exists(dead) || !r.exists(point(queue+"/items/"+item.id))
}

// searchItems visits the first ready items and up to limit keys under held/, beginning at the key
// from. It returns the key at which to continue, if any.
func (r *reader) searchItems(queue, from string, limit int, visit func(mvcc.Record)) (next string) {
	for item := range r.at.Live(page(queue+"/held/", from)) {
		if limit == 0 {
			next = string(item.Key())
			break
		}
		visit(item)
		limit--
	}

	limit = maxReadyPerQueue
	for item := range r.at.Live(prefix(queue + "/ready/")) {
		visit(item)
		if limit--; limit == 0 {
			break
		}
	}
	return next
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
