package explain

import (
	"slices"
	"strings"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/diagnosis/hosts"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

// A nodeBuilder builds the timeline of a host. It embeds a serviceBuilder because overrides are
// described in the same way for both.
type nodeBuilder struct {
	*serviceBuilder
	name string
}

// Node returns the timeline of a host. The argument now holds the current leases and instances. It
// is nil if the timeline ends at an earlier revision, for which they are unknown. Unlike the other
// explanations, Node itself checks read access to all keys.
func Node(src Source, name string, now *hosts.Source) Timeline {
	s := &nodeBuilder{&serviceBuilder{builder: newBuilder(src)}, name}
	// As in Key, include the last version from before the compaction. An idle host writes nothing,
	// so that version is often the only one.
	s.floor = 0
	s.collectPoint(hostrecord.HostKey(name))
	var leases []int64
	for _, c := range s.changes {
		for _, h := range []*hostrecord.Host{decodeHost(c.now), decodeHost(c.old)} {
			if h != nil && h.Lease != 0 && !slices.Contains(leases, h.Lease) {
				leases = append(leases, h.Lease)
			}
		}
	}
	if s.Readable(prefix(registry.SuspectMark)) {
		for _, lease := range leases {
			s.collectPoint(suspectKey(lease))
		}
	}
	overrideKey := registry.NodeOverrideKey(name)
	s.collectPoint(overrideKey)
	override := s.get(s.At, overrideKey)
	s.readJournals(override.ModRevision())
	for _, c := range s.changes {
		switch {
		case c.key() == overrideKey:
			s.Events = append(s.Events, s.overrideEvent(c))
		case strings.HasPrefix(c.key(), hostrecord.HostPrefix):
			s.Events = append(s.Events, s.recordEvents(c)...)
		case isEarly(c.now):
			s.Events = append(s.Events, s.event(c.rev(), warn, "node.silent"))
		case c.deleted() && isEarly(c.old):
			s.Events = append(s.Events, s.event(c.rev(), info, "node.silence_ended"))
		case c.deleted():
			s.Events = append(s.Events, s.event(c.rev(), info, "node.suspicion_ended"))
		default:
			s.Events = append(s.Events, s.event(c.rev(), warn, "node.suspected"))
		}
	}
	if now == nil {
		s.summarizePast()
	} else {
		s.summarizePresent(now)
	}
	if override != nil {
		kind := "node.out_of_traffic"
		if registry.IsAgentDrain(override.Value()) {
			kind = "node.agent_draining"
		}
		s.addFinding(new(s.overrideEvent(change{now: override})), kind, "node", name)
	}
	s.cut = s.cut && s.floor >= s.Store.CompactRev()
	return s.finish()
}

// collectPoint collects the changes to a key, or reports that the user may not read it.
func (s *nodeBuilder) collectPoint(key string) {
	if keys := interval.Point([]byte(key)); s.Readable(keys) {
		s.collect(s.At, keys, nil)
	} else {
		s.addBound("bound.permission", "prefix", key)
	}
}

func (s *nodeBuilder) overrideEvent(c change) Event {
	return s.decision(c, "node", s.name, keyspace.NodeNotes+s.name)
}

// decodeHost returns nil if r is missing, a tombstone or malformed.
func decodeHost(r mvcc.Record) *hostrecord.Host {
	if e := hosts.NewEntry[hostrecord.Host]("", r.Value(), 0); e.Err == nil {
		return &e.Record
	}
	return nil
}

// lastEvent returns the newest event that has one of the given kinds, or nil.
func (s *nodeBuilder) lastEvent(kinds ...string) *Event {
	for _, e := range slices.Backward(s.Events) {
		if slices.Contains(kinds, e.Kind) {
			return &e
		}
	}
	return nil
}

func (s *nodeBuilder) lastDeletion() *Event {
	return s.lastEvent("node.forgotten", "node.aged_out", "node.record_deleted")
}

// summarizePresent states what the host's record, its lease and its instances show now.
func (s *nodeBuilder) summarizePresent(now *hosts.Source) {
	h, found := now.Get(s.name)
	seesInstances := now.Registry != nil && s.Readable(prefix(hosts.InstancePrefix))
	if !h.Revoked.IsZero() {
		s.addFinding(nil, "node.is_revoked", "node", s.name, "time", h.Revoked)
	}
	switch {
	case h.Silent && h.Record != nil:
		s.addFinding(nil, "node.is_silent", "node", s.name)
		s.summarizeAgent(h.Record)
	case found && h.Record != nil:
		s.summarizeRecord(h.Record, h.State)
	case len(h.Instances) > 0:
		s.addFinding(nil, "node.instances_only", "node", s.name, "services", h.Services())
	case found:
	case !seesInstances || !s.Readable(interval.Point([]byte(hostrecord.HostKey(s.name)))):
		s.addFinding(s.lastDeletion(), "node.not_visible", "node", s.name)
	case len(s.Events) == 0:
		s.addFinding(nil, "node.unknown", "node", s.name)
	default:
		s.addFinding(s.lastDeletion(), "node.absent", "node", s.name)
	}
	if h.Err != nil {
		s.addFinding(s.lastEvent("node.malformed_written"), "node.malformed", "node", s.name)
	}
	if now.Registry == nil {
		s.addBound("missing.host_registry")
	} else if !seesInstances {
		s.addBound("missing.host_instances", "prefix", hosts.InstancePrefix)
	}
	if len(h.Instances) > 0 {
		counts := h.Summarize(nil)
		s.addFinding(nil, "node.serving", "node", s.name, "serving", counts.Serving, "instances", counts.Instances)
	}
}

// summarizePast states what the record showed at the end of the timeline.
func (s *nodeBuilder) summarizePast() {
	key := hostrecord.HostKey(s.name)
	stored := s.get(s.At, key)
	switch h := decodeHost(stored); {
	case !s.Readable(interval.Point([]byte(key))):
		s.addFinding(nil, "node.not_visible", "node", s.name)
	case stored == nil:
		s.addFinding(s.lastDeletion(), "node.past_unrecorded", "node", s.name)
	case h == nil:
		s.addFinding(s.lastEvent("node.malformed_written"), "node.malformed", "node", s.name)
	case h.State(true, false) == hostrecord.Up:
		s.addFinding(nil, "node.past_recorded", "node", s.name)
		s.summarizeAgent(h)
	default:
		s.summarizeRecord(h, h.State(true, false))
	}
}

func (s *nodeBuilder) summarizeRecord(h *hostrecord.Host, state hostrecord.State) {
	switch {
	case state == hostrecord.Left && h.Left.IsZero():
		s.addFinding(nil, "node.left_draining", "node", s.name)
		return
	case state == hostrecord.Left:
		s.addFinding(s.lastEvent("node.left"), "node.has_left", "node", s.name, "since", h.Left)
		return
	case state == hostrecord.Lost && h.Lost.IsZero():
		s.addFinding(nil, "node.lease_gone", "node", s.name)
	case state == hostrecord.Lost:
		s.addFinding(s.lastEvent("node.lost"), "node.is_lost", "node", s.name, "since", h.Lost)
	case state == hostrecord.Suspect:
		s.addFinding(s.lastEvent("node.suspected"), "node.is_suspect", "node", s.name)
	case h.Stopped.IsZero():
		s.addFinding(nil, "node.is_up", "node", s.name)
	}
	if state == hostrecord.Lost && len(h.Services) > 0 {
		s.addFinding(nil, "node.had_services", "node", s.name, "services", h.Services)
	}
	s.summarizeAgent(h)
}

// summarizeAgent adds what the agent last reported about itself.
func (s *nodeBuilder) summarizeAgent(h *hostrecord.Host) {
	if !h.Stopped.IsZero() {
		s.addFinding(s.lastEvent("node.stopped"), "node.is_stopped", "node", s.name, "since", h.Stopped)
	}
	for _, p := range h.Problems {
		s.addFinding(nil, "node.has_problem", "part", p.Part, "text", p.Text)
	}
}
