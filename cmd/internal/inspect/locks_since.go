package inspect

import (
	"cmp"
	"iter"
	"slices"

	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/core/mvcc"
)

// A departure is the removal of an entry from a wait queue.
type departure struct {
	rev  int64
	last mvcc.Record // the entry's last version
}

// acquisitions returns, by key, the revisions at which holders of a wait queue got the lock. A
// holder that never waited is left out, as is one whose wait ended before the last compaction.
//
// It puts the departed entries back into the queue, the latest departure first. The departure whose
// reversal makes a holder a waiter again is the one that gave it the lock.
func (r *reader) acquisitions(queue explain.WaitQueue, holders []mvcc.Record) map[string]int64 {
	acquired := map[string]int64{}
	if len(holders) == 0 {
		return acquired
	}
	queue.Places, holders = slices.Clone(queue.Places), slices.Clone(holders)

	for _, d := range r.departuresAhead(queue.Name, holders) {
		if len(holders) == 0 || r.ctxErr() != nil {
			break
		}
		i, _ := slices.BinarySearchFunc(queue.Places, d.last, compareArrivals)
		queue.Places = slices.Insert(queue.Places, i, d.last)

		n := queue.Holders()
		holders = slices.DeleteFunc(holders, func(h mvcc.Record) bool {
			if h.CreateRevision() >= d.rev {
				return true
			}
			waits := n < len(queue.Places) && compareArrivals(h, queue.Places[n]) >= 0
			if waits {
				acquired[string(h.Key())] = d.rev
			}
			return waits
		})
	}
	return acquired
}

func compareArrivals(a, b mvcc.Record) int {
	return cmp.Compare(a.CreateRevision(), b.CreateRevision())
}

// departuresAhead returns the departures of the entries that were in the queue when one of the
// holders arrived, the latest first. The holders must be in the order of arrival.
func (r *reader) departuresAhead(name string, holders []mvcc.Record) []departure {
	var found []departure
	keys := explain.WaitQueueKeys(name)

	// A live key can have departed too, because a client of etcd uses one key for all its turns.
	for _, records := range []iter.Seq[mvcc.Record]{r.at.Live(keys), r.at.Deleted(keys)} {
		for rec := range records {
			if r.ctxErr() != nil {
				return nil
			}
			for d := range r.departuresAfter(rec, holders[0].CreateRevision()) {
				next, _ := slices.BinarySearchFunc(holders, d.last, compareArrivals)
				if next < len(holders) && holders[next].CreateRevision() < d.rev {
					found = append(found, d)
				}
			}
		}
	}

	slices.SortFunc(found, func(a, b departure) int { return cmp.Compare(b.rev, a.rev) })
	return found
}

// departuresAfter yields a key's departures after rev, given its latest version or tombstone.
func (r *reader) departuresAfter(latest mvcc.Record, rev int64) iter.Seq[departure] {
	return func(yield func(departure) bool) {
		if latest.ModRevision() <= rev {
			return
		}
		var later mvcc.Record
		for v := range r.at.Versions(latest.Key()) {
			deleted := later != nil && later.Version() == 0
			if (deleted && !yield(departure{later.ModRevision(), v})) || v.ModRevision() <= rev {
				return
			}
			later = v
		}
	}
}
