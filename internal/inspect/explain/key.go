package explain

import (
	"bytes"
	"cmp"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/internal/interval"
)

// Key explains one key.
func Key(src Source, key string) Timeline {
	s := newStory(src)
	s.floor = 0 // the version that survived a compaction is worth showing, and nothing is read as of its revision
	s.collect(s.At, interval.Point([]byte(key)), nil)
	s.recall()
	var last *Event
	for _, c := range s.changes {
		e := s.keyEvent(c)
		if lease := c.now.Lease(); lease != 0 && lease != c.old.Lease() {
			e.note("note.leased", "lease", LeaseID(lease))
		}
		s.Events, last = append(s.Events, e), &e
	}
	switch r := s.At.Get([]byte(key)); {
	case r != nil:
		s.find(last, "key.exists", "key", key, "value", r.Value(), "version", r.Version())
	case last != nil:
		s.find(last, "key.gone", "key", key)
	default:
		s.find(nil, "key.unknown", "key", key)
	}
	s.cut = s.cut && s.floor >= s.Store.CompactRev()
	return s.finish()
}

func (s *story) keyEvent(c change) Event {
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
	return s.event(rev, info, "key.overwritten", "old", c.old.Value(), "value", value)
}

func (s *story) keyDeletion(c change) Event {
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
