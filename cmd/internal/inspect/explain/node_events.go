package explain

import (
	"cmp"
	"slices"
	"strings"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/diagnosis/hosts"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

// recordEvents returns the events for one change of a host's record.
func (s *nodeBuilder) recordEvents(c change) (events []Event) {
	old := decodeHost(c.old)
	if c.deleted() {
		return []Event{s.recordDeletion(c, old)}
	}
	now := hosts.NewEntry[hostrecord.Host](s.name, c.now.Value(), c.rev())
	if now.Err != nil {
		return []Event{s.event(c.rev(), bad, "node.malformed_written", "error", now.Err)}
	}
	for _, d := range compareHosts(old, &now.Record, c.now.Version() == 1) {
		e := s.event(c.rev(), d.level, d.kind, d.args...)
		e.Notes = append(e.Notes, d.notes...)
		events = append(events, e)
	}
	return events
}

// recordDeletion returns the event for the deletion of a record. The leader deletes records that
// are old, outdated or too many, so only a deletion by a client means that the host was forgotten.
func (s *nodeBuilder) recordDeletion(c change, old *hostrecord.Host) Event {
	byMember := strings.HasPrefix(s.memory.Writes[c.rev()].Address, access.Part{}.String())
	if who := s.memory.Writer(c.rev()).Client(); who != "" && !byMember {
		return s.event(c.rev(), warn, "node.forgotten", "who", who)
	}
	if old != nil {
		if gone := cmp.Or(old.Left, old.Lost); !gone.IsZero() && s.memory.Writes[c.rev()].Time.Sub(gone) >= hostrecord.Retention {
			return s.event(c.rev(), info, "node.aged_out", "since", gone)
		}
	}
	return s.event(c.rev(), info, "node.record_deleted")
}

// A difference is an event without its revision and author.
type difference struct {
	level, kind string
	args        []any
	notes       []phrase.Phrase
}

// compareHosts returns the differences between two versions of a record. The older version is nil
// if the record was just created, or if that version is compacted or malformed.
func compareHosts(old, now *hostrecord.Host, created bool) (found []difference) {
	add := func(level, kind string, args ...any) {
		found = append(found, difference{level: level, kind: kind, args: args})
	}
	note := func(kind string, args ...any) {
		last := &found[len(found)-1]
		last.notes = append(last.notes, phrase.New(kind, args...))
	}
	release, address := cmp.Or(now.Release, "?"), cmp.Or(now.Addr, "?")
	byAgent := old != nil && !old.Inferred
	running := now.Lost.IsZero() && now.Left.IsZero()
	switch {
	case now.Inferred:
	case created:
		add(good, "node.first_seen", "release", release, "address", address)
	case old == nil:
		add(info, "node.recorded", "release", release, "address", address)
	case running && (!old.Lost.IsZero() || !old.Left.IsZero()):
		add(good, "node.returned")
		if byAgent && old.Process == now.Process && now.Process != "" {
			note("note.node_same_process")
		}
	case old.Process != now.Process && !old.Stopped.IsZero():
		add(good, "node.restarted")
	case old.Process != now.Process:
		add(warn, "node.replaced")
	case old.Lease != now.Lease && running:
		add(warn, "node.new_lease")
	}
	if byAgent && !now.Inferred {
		if old.Release != now.Release {
			add(info, "node.release_changed", "old", cmp.Or(old.Release, "?"), "release", release)
		}
		if old.Addr != now.Addr {
			add(info, "node.address_changed", "old", cmp.Or(old.Addr, "?"), "address", address)
		}
	}
	if old == nil {
		old = &hostrecord.Host{}
	}
	// If a list is cut, a service that is missing from it may still exist.
	if added := without(now.Services, old.Services); len(added) > 0 && old.MoreServices == 0 && (byAgent || created && !now.Inferred) {
		add(info, "node.services_added", "services", added)
	}
	if removed := without(old.Services, now.Services); len(removed) > 0 && now.MoreServices == 0 && byAgent {
		add(info, "node.services_removed", "services", removed)
	}
	for _, p := range now.Problems {
		if !slices.ContainsFunc(old.Problems, func(o hostrecord.Problem) bool { return o.Part == p.Part && o.Text == p.Text }) {
			add(bad, "node.problem", "part", p.Part, "text", p.Text)
		}
	}
	for _, p := range old.Problems {
		if running && !slices.ContainsFunc(now.Problems, func(n hostrecord.Problem) bool { return n.Part == p.Part }) {
			add(good, "node.problem_ended", "part", p.Part)
		}
	}
	if !now.Stopped.IsZero() && !now.Stopped.Equal(old.Stopped) {
		add(info, "node.stopped")
	}
	if !now.Left.IsZero() && !now.Left.Equal(old.Left) {
		add(info, "node.left")
	}
	if !now.Lost.IsZero() && !now.Lost.Equal(old.Lost) {
		add(bad, "node.lost")
		if !now.LastContact.IsZero() {
			note("note.node_last_contact", "time", now.LastContact)
		}
		if now.Inferred {
			note("note.node_inferred")
		}
	}
	if len(found) == 0 {
		add(info, "node.rewritten")
	}
	return found
}

// without returns the elements of a that are not in b.
func without(a, b []string) []string {
	return slices.DeleteFunc(slices.Clone(a), func(s string) bool { return slices.Contains(b, s) })
}
