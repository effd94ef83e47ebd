package explain

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/keyspace"
)

const (
	// The search below a prefix ends after this many keys, or this many deleted keys.
	maxKeysBelow    = 500_000
	maxDeletedBelow = 50_000
	// sampleKeys is the number of keys that the event of a deletion names.
	sampleKeys = 5
	// systemPrefix holds the keys that an undo of a shorter prefix leaves alone.
	systemPrefix = keyspace.Root
)

// A deletion is one revision's removal of keys below a prefix.
type deletion struct {
	rev     int64
	count   int
	samples [][]byte
	// undoable holds the last versions that an undo would bring back. It leaves out leased keys,
	// compacted versions, and Muster's own keys unless the prefix is among them.
	undoable []mvcc.Record
}

// deletedBelow describes the keys below a prefix that were deleted and not written again.
type deletedBelow struct {
	prefix    string
	count     int
	partial   bool        // the search reached a limit
	deletions []*deletion // the newest ones and the largest, oldest first
	omitted   int64       // the revision of the newest deletion that was left out, or 0
	undoable  []*deletion // all that have an undoable key, oldest first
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
				s.addTombstone(byRev, prefix, tomb)
			}
		}
	}
	all := slices.SortedFunc(maps.Values(byRev), func(a, b *deletion) int { return cmp.Compare(a.rev, b.rev) })
	for _, d := range all {
		if len(d.undoable) == 0 {
			continue
		}
		b.undoable = append(b.undoable, d)
		if b.largest == nil || d.count >= b.largest.count {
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

func (s *builder) addTombstone(byRev map[int64]*deletion, prefix string, tomb mvcc.Record) {
	d := byRev[tomb.ModRevision()]
	if d == nil {
		d = &deletion{rev: tomb.ModRevision()}
		byRev[d.rev] = d
	}
	d.count++
	if len(d.samples) < sampleKeys {
		d.samples = append(d.samples, tomb.Key())
	}
	if d.rev <= s.Store.CompactRev() || bytes.HasPrefix(tomb.Key(), []byte(systemPrefix)) && !strings.HasPrefix(prefix, systemPrefix) {
		return
	}
	for r := range s.At.Versions(tomb.Key()) {
		if r.Version() != 0 {
			if r.Lease() == 0 {
				d.undoable = append(d.undoable, r)
			}
			return
		}
	}
}

func (b *deletedBelow) revisions() (revs []int64) {
	for _, d := range slices.Concat(b.deletions, b.undoable[max(0, len(b.undoable)-timedDeletions):]) {
		revs = append(revs, d.rev)
	}
	slices.Sort(revs)
	return slices.Compact(revs)
}

// addDeletedBelow adds the deletions to the timeline, and suggests how to undo the largest run.
func (s *builder) addDeletedBelow(b *deletedBelow) {
	if b.partial {
		s.addBound("bound.below", "prefix", b.prefix)
	}
	if b.count == 0 {
		return
	}
	var undo undoSpan
	if len(b.undoable) > 0 {
		undo = s.chooseUndo(b.undoable)
	}
	// The cause is the largest deletion that the suggested command reverses, or else the newest.
	var cause *Event
	most := 0
	for _, d := range b.deletions {
		e, n := s.deletionEvent(d), 0
		if undo.contains(d.rev) {
			n = len(d.undoable)
		}
		s.Events = append(s.Events, e)
		if n >= most {
			cause, most = &e, n
		}
	}
	slices.SortStableFunc(s.Events, func(a, b Event) int { return cmp.Compare(a.Rev, b.Rev) })
	s.addFinding(cause, "key.below_deleted", "prefix", b.prefix, "count", b.count)
	if undo.count > 0 {
		s.addFinding(nil, "key.below_undo", "prefix", termescape.ShellArgs(b.prefix),
			"rev", undo.to, "until", undo.until, "count", undo.count)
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
	case how == journal.Delete || how == journal.Txn || len(d.undoable) > 0:
		kind = "key.below_client"
	}
	return s.event(d.rev, warn, kind, "keys", names)
}
