package explain

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/interval"
)

const (
	// The search below a prefix ends after this many keys, or this many deleted keys.
	maxKeysBelow    = 500_000
	maxDeletedBelow = 50_000
	// sampleKeys is the number of keys that the event of a deletion names.
	sampleKeys = 5
)

// A deletion is one revision's removal of keys below a prefix.
type deletion struct {
	rev     int64
	count   int
	samples [][]byte
	// undoable is set if a sample had no lease and can still be read.
	undoable bool
}

// deletedBelow describes the keys below a prefix that were deleted and not written again.
type deletedBelow struct {
	prefix    string
	count     int
	partial   bool        // the search reached a limit
	deletions []*deletion // the newest ones and the largest, oldest first
	omitted   int64       // the revision of the newest deletion that was left out, or 0
	largest   *deletion   // the largest undoable deletion, or nil
}

// findDeletedBelow searches the readable keys that have the prefix, except for the prefix itself.
func (s *builder) findDeletedBelow(prefix string) deletedBelow {
	b, seen := deletedBelow{prefix: prefix}, 0
	byRev := map[int64]*deletion{}
	for _, part := range s.ReadableParts(interval.Prefix([]byte(prefix)).Intersect(interval.From([]byte(prefix + "\x00")))) {
		for tomb := range s.At.Tombstones(part) {
			if seen++; seen > maxKeysBelow || b.count == maxDeletedBelow {
				b.partial = true
				break
			}
			if tomb != nil {
				b.count++
				s.addTombstone(byRev, tomb)
			}
		}
	}
	all := slices.SortedFunc(maps.Values(byRev), func(a, b *deletion) int { return cmp.Compare(a.rev, b.rev) })
	for _, d := range all {
		if d.undoable && (b.largest == nil || d.count >= b.largest.count) {
			b.largest = d
		}
	}
	for i, d := range all {
		if i >= len(all)-s.Limit || d == b.largest {
			b.deletions = append(b.deletions, d)
		} else {
			b.omitted = d.rev
		}
	}
	return b
}

func (s *builder) addTombstone(byRev map[int64]*deletion, tomb mvcc.Record) {
	d := byRev[tomb.ModRevision()]
	if d == nil {
		d = &deletion{rev: tomb.ModRevision()}
		byRev[d.rev] = d
	}
	if d.count++; len(d.samples) == sampleKeys {
		return
	}
	d.samples = append(d.samples, tomb.Key())
	for r := range s.At.Versions(tomb.Key()) {
		if r.Version() != 0 {
			d.undoable = d.undoable || r.Lease() == 0 && d.rev > s.Store.CompactRev()
			return
		}
	}
}

func (b *deletedBelow) revisions() (revs []int64) {
	for _, d := range b.deletions {
		revs = append(revs, d.rev)
	}
	return revs
}

// addDeletedBelow adds the deletions to the timeline, and suggests how to undo the largest.
func (s *builder) addDeletedBelow(b *deletedBelow) {
	if b.partial {
		s.addBound("bound.below", "prefix", b.prefix)
	}
	if b.count == 0 {
		return
	}
	var cause *Event
	for _, d := range b.deletions {
		e := s.deletionEvent(d)
		if s.Events = append(s.Events, e); b.largest == nil || d == b.largest {
			cause = &e
		}
	}
	slices.SortStableFunc(s.Events, func(a, b Event) int { return cmp.Compare(a.Rev, b.Rev) })
	s.addFinding(cause, "key.below_deleted", "prefix", b.prefix, "count", b.count)
	if b.largest != nil {
		s.addFinding(nil, "key.below_undo", "prefix", shellWord(b.prefix), "rev", b.largest.rev-1)
	}
	if b.omitted != 0 {
		s.addBound("bound.limit", "rev", b.omitted)
	}
}

func (s *builder) deletionEvent(d *deletion) Event {
	var names []string
	for _, key := range d.samples {
		names = append(names, strconv.Quote(string(key[:min(len(key), 200)])))
	}
	if d.count > len(names) {
		names = append(names, "… ("+strconv.Itoa(d.count)+")")
	}
	kind := "key.below_removed"
	switch how := s.memory.Writes[d.rev].How; {
	case how == journal.Expire || how == journal.Revoke:
		kind = "key.below_lease"
	case how == journal.Delete || how == journal.Txn || d.undoable:
		kind = "key.below_client"
	}
	return s.event(d.rev, warn, kind, "keys", names)
}

// shellWord quotes s for a POSIX shell, if it needs quoting.
func shellWord(s string) string {
	if strings.Trim(s, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789/._:@-") == "" {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}
