package inspect

import (
	"bytes"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/core/mvcc"
)

// A recipeIndex finds queues and topics, which can be anywhere in the key space. Each request scans
// only the keys written since the previous request. Its methods need a reader of the current
// revision, and ignore that reader's permissions.
type recipeIndex struct {
	mu             sync.Mutex
	rev            int64
	pruned         time.Time
	queues, topics nameSet
}

// pruneEvery is how often the index drops the names that are gone, unless a caller needs it to.
const pruneEvery = time.Minute

// names returns the sorted names of the queues that have items, consumers or a pause, and of the topics.
func (x *recipeIndex) names(r *reader) (queues, topics []string) { return x.update(r, 0) }

// recentNames is like names, but may include some that are gone, and so need not visit each.
func (x *recipeIndex) recentNames(r *reader) (queues, topics []string) {
	return x.update(r, pruneEvery)
}

func (x *recipeIndex) update(r *reader, maxAge time.Duration) (queues, topics []string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	store := r.view.KV
	if store.Rev() > x.rev {
		for key := range store.WrittenSince(x.rev + 1) {
			if name, ok := queueOf(key); ok {
				x.queues.add(name)
			}
			if name, ok := topicOf(key); ok {
				x.topics.add(name)
			}
		}
		x.rev = store.Rev()
		slices.Sort(x.queues.sorted)
		slices.Sort(x.topics.sorted)
	}

	// An older state would lack names that the index has already seen.
	if store.Rev() == x.rev && time.Since(x.pruned) >= maxAge {
		x.pruned = time.Now()
		x.queues.retain(r.hasQueue)
		x.topics.retain(r.hasTopic)
	}
	return slices.Clone(x.queues.sorted), slices.Clone(x.topics.sorted)
}

func (r *reader) hasQueue(name string) bool {
	return r.exists(prefix(name+"/items/")) || r.exists(prefix(name+"/marks/work/")) || r.exists(point(pauseKey(name)))
}

func (r *reader) hasTopic(name string) bool {
	_, ok := lastMessage(r.at, name)
	return ok
}

// topicOf returns the topic's name if key can be a tail.
func topicOf(key []byte) (name []byte, ok bool) { return bytes.CutSuffix(key, []byte(tailSuffix)) }

func (x *recipeIndex) queueSource(r *reader) nameSource {
	all := func() []string {
		queues, _ := x.names(r)
		return queues
	}
	return nameSource{kind: "queues", all: all, has: r.hasQueue, affectedBy: namedByKey(queueOf)}
}

func (x *recipeIndex) topicSource(r *reader) nameSource {
	all := func() []string {
		_, topics := x.names(r)
		return topics
	}
	return nameSource{kind: "topics", all: all, has: r.hasTopic, affectedBy: namedByKey(topicOf)}
}

func namedByKey(nameOf func(key []byte) ([]byte, bool)) func(mvcc.Record) []string {
	return func(rec mvcc.Record) []string {
		if name, ok := nameOf(rec.Key()); ok {
			return []string{string(name)}
		}
		return nil
	}
}

// A nameSet keeps names in order, because the store finds adjacent keys much faster than random
// ones.
type nameSet struct {
	has    map[string]bool
	sorted []string // to be sorted after add
}

func (s *nameSet) add(name []byte) {
	if s.has[string(name)] {
		return
	}
	if s.has == nil {
		s.has = map[string]bool{}
	}
	added := string(name)
	s.has[added], s.sorted = true, append(s.sorted, added)
}

// retain removes the names for which keep returns false.
func (s *nameSet) retain(keep func(name string) bool) {
	s.sorted = slices.DeleteFunc(s.sorted, func(name string) bool {
		if keep(name) {
			return false
		}
		delete(s.has, name)
		return true
	})
}
