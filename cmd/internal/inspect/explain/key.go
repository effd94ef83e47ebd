package explain

import (
	"bytes"
	"cmp"
	"strings"

	"github.com/musterhq/muster/cmd/internal/inspect/valuediff"
	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/internal/base/interval"
)

// Key returns the timeline of one key. If the key ends with a slash or has no history, it may be
// meant as a prefix, so the timeline also has the deletions of the keys that begin with it.
func Key(src Source, key string) Timeline {
	s := newBuilder(src)
	// Remove the lower revision bound, so that the timeline includes the key's last version from
	// before the compaction. This is safe because Key never reads the whole store at that version's
	// revision.
	s.floor = 0
	s.collect(s.At, interval.Point([]byte(key)), nil)
	var below deletedBelow
	if strings.HasSuffix(key, "/") {
		below = s.findDeletedBelow(key)
	} else if len(s.changes) == 0 {
		// Prefer the folder, so that the suggested undo for /app does not cover /apple.
		if below = s.findDeletedBelow(key + "/"); below.count == 0 {
			below = s.findDeletedBelow(key)
		}
	}
	s.readJournals(below.revisions()...)
	var last *Event
	for _, c := range s.changes {
		e := s.keyEvent(c)
		if lease := c.now.Lease(); lease != 0 && lease != c.old.Lease() {
			e.note("note.leased", "lease", LeaseID(lease))
		} else if lease == 0 && !c.deleted() && c.old.Lease() != 0 {
			e.note("note.unleased", "lease", LeaseID(c.old.Lease()))
		}
		s.Events, last = append(s.Events, e), &e
	}
	switch r := s.At.Get([]byte(key)); {
	case r != nil:
		s.addFinding(last, "key.exists", "key", key, "value", r.Value(), "version", r.Version())
	case last != nil:
		s.addFinding(last, "key.gone", "key", key)
	case below.count == 0:
		s.addFinding(nil, "key.unknown", "key", key)
	}
	s.addDeletedBelow(&below)
	s.cut = s.cut && s.floor >= s.Store.CompactRev()
	return s.finish()
}

func (s *builder) keyEvent(c change) Event {
	rev, value := c.rev(), c.now.Value()
	switch {
	case c.deleted():
		return s.keyDeletion(c)
	case c.now.Version() == 1:
		return s.event(rev, good, "key.created", "value", value)
	case c.old == nil:
		return s.event(rev, info, "key.written", "value", value)
	case bytes.Equal(c.old.Value(), value):
		return s.event(rev, info, "key.rewritten")
	}
	before, after := valuediff.Excerpts(c.old.Value(), value)
	return s.event(rev, info, "key.overwritten", "old", before, "value", after).withDiff(c.old.Value(), value)
}

func (s *builder) keyDeletion(c change) Event {
	lease := cmp.Or(LeaseID(c.old.Lease()), "?")
	switch s.how(c) {
	case journal.Expire:
		return s.expiry(c, "key.expired", "lease", lease)
	case journal.Revoke:
		return s.event(c.rev(), warn, "key.revoked", "lease", lease)
	case journal.Delete, journal.Txn:
		return s.event(c.rev(), warn, "key.deleted")
	}
	return s.event(c.rev(), warn, "key.removed")
}
