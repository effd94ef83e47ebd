package explain

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
)

// describe returns the event for a change of a registry key. It returns false if the change is only
// a side effect of another change.
func (s *serviceBuilder) describe(c change, after *catalog.ServiceView) (Event, bool) {
	if lease, ok := discovery.ParseSuspect(c.key()); ok {
		return s.suspicion(c, lease, after)
	}
	kind, ref, err := discovery.ParseKey(c.key())
	switch {
	case err != nil:
		return s.unreadable(c, err), !c.deleted()
	case kind == discovery.KindInstance && c.deleted():
		e := s.removal(c, ref)
		s.removals = append(s.removals, e)
		return e, true
	case kind == discovery.KindInstance:
		return s.registration(c, ref), true
	case kind == discovery.KindHealth:
		e := s.health(c, ref)
		// A registrar stores a check that has not run yet as critical. That is not a failure, and
		// the "instance.starting" event already covers it.
		return e, after.Instance(ref.ID) != nil && !strings.HasSuffix(e.Args["output"], ": no result yet")
	case kind == discovery.KindOverride:
		return s.decision(c, "instance", ref.ID, ref.NoteKey()), true
	case kind == discovery.KindNodeOverride:
		return s.decision(c, "node", ref.ID, discovery.Prefix+"note-node/"+ref.ID), true
	case c.deleted():
		return s.event(c.rev(), info, "service.policy_removed"), true
	}
	policy, err := discovery.DecodeService(ref.NS, ref.Svc, c.now.Value())
	if err != nil {
		return s.unreadable(c, err), true
	}
	reason := policy.Reason
	policy.Reason, policy.AtUnixMS = "", 0
	return s.event(c.rev(), info, "service.policy", "value", string(policy.Encode())).because(reason), true
}

func (e Event) because(reason string) Event {
	if reason != "" {
		e.note("note.reason", "reason", reason)
	}
	return e
}

func (s *serviceBuilder) unreadable(c change, err error) Event {
	return s.event(c.rev(), bad, "service.unreadable", "key", c.key(), "error", err)
}

// operator returns the name of the operator who made c. That is the name in the parameter "given"
// or, if it is empty, the client recorded in the journal.
func (s *serviceBuilder) operator(c change, given string) string {
	return cmp.Or(given, s.memory.Writer(c.rev()).Client(), "?")
}

// noteWith returns the note that was written to key in the same revision as the deletion c.
func (s *serviceBuilder) noteWith(c change, key string) (n discovery.Note, ok bool) {
	r := s.get(s.moment(c.rev()), key)
	ok = r.ModRevision() == c.rev() && json.Unmarshal(r.Value(), &n) == nil
	return n, ok
}

func (s *serviceBuilder) registration(c change, ref discovery.Ref) Event {
	in, err := discovery.DecodeInstance(ref, c.now.Value())
	if err != nil {
		e := s.unreadable(c, err)
		// Treat this as a removal, because the catalog omits an instance whose record it cannot
		// decode.
		e.Args["instance"], s.removals = ref.ID, append(s.removals, e)
		return e
	}
	old, err := discovery.DecodeInstance(ref, c.old.Value())
	level, kind := info, "instance.updated"
	switch {
	case err == nil && c.old.Lease() != c.now.Lease():
		level, kind = warn, "instance.taken_over"
	case in.State == discovery.StateDraining:
		kind = "instance.stopping"
	case in.State == discovery.StateStarting:
		kind = "instance.starting"
	case err != nil:
		level, kind = good, "instance.registered"
	case old.State == discovery.StateStarting || old.State == discovery.StateDraining:
		level, kind = good, "instance.started"
	}
	var endpoints []string
	for i := range in.Endpoints {
		endpoints = append(endpoints, in.Endpoints[i].String())
	}
	return s.event(c.rev(), level, kind, "instance", ref.ID, "endpoints", endpoints, "node", in.Node, "owner", in.Owner)
}

func (s *serviceBuilder) removal(c change, ref discovery.Ref) Event {
	if n, ok := s.noteWith(c, ref.NoteKey()); ok {
		return s.event(c.rev(), warn, "instance.removed_by_hand", "instance", ref.ID, "who", s.operator(c, n.By)).because(n.Reason)
	}
	byOwner := compareClients(s.memory.Writes[c.old.ModRevision()], s.memory.Writes[c.rev()]) == sameConnection
	switch how := s.how(c); {
	case how == journal.Expire:
		return s.expiry(c, "instance.expired", "instance", ref.ID)
	case how == journal.Revoke && !byOwner:
		return s.event(c.rev(), warn, "instance.revoked", "instance", ref.ID, "lease", LeaseID(c.old.Lease()))
	case how == journal.Unknown:
		return s.event(c.rev(), warn, "instance.removed", "instance", ref.ID)
	}
	return s.event(c.rev(), info, "instance.deregistered", "instance", ref.ID)
}

func (s *serviceBuilder) health(c change, ref discovery.Ref) Event {
	h, err := discovery.DecodeHealth(ref, c.now.Value())
	if c.deleted() || err == nil && h.Status == discovery.StatusPassing {
		return s.event(c.rev(), good, "instance.healthy", "instance", ref.ID)
	}
	if err != nil {
		return s.unreadable(c, err)
	}
	level, kind := bad, "instance.check_failed"
	if h.Status == discovery.StatusWarning {
		level, kind = warn, "instance.check_warned"
	}
	var checks []string
	for id, status := range h.Checks {
		if status == h.Status {
			checks = append(checks, id)
		}
	}
	if len(checks) == 0 {
		return s.event(c.rev(), level, "instance.reported", "instance", ref.ID, "status", h.Status).because(h.Reason)
	}
	slices.Sort(checks)
	if len(checks) == 1 {
		h.Reason = strings.TrimPrefix(h.Reason, checks[0]+": ")
	}
	return s.event(c.rev(), level, kind, "instance", ref.ID, "checks", checks, "output", cmp.Or(h.Reason, h.Status.String()))
}

// decision returns the event for an operator's override. scope is "instance" or "node".
func (s *serviceBuilder) decision(c change, scope, name, noteKey string) Event {
	if c.deleted() && s.how(c) == journal.Expire {
		return s.event(c.rev(), info, scope+".override_expired", scope, name)
	}
	if c.deleted() {
		n, _ := s.noteWith(c, noteKey)
		return s.event(c.rev(), info, scope+".resumed", scope, name).because(n.Reason)
	}
	o, err := discovery.DecodeOverride(s.ref(name), c.now.Value())
	if err != nil {
		return s.unreadable(c, err)
	}
	level, kind := warn, ".drained"
	switch o.Admin {
	case "":
		level, kind = info, ".weighted"
	case discovery.AdminMaintenance:
		kind = ".maintenance"
	}
	return s.event(c.rev(), level, scope+kind, scope, name, "who", s.operator(c, o.By), "until", time.Unix(o.UntilUnix, 0), "weight", o.Weight).because(o.Reason)
}

func (s *serviceBuilder) suspicion(c change, lease int64, after *catalog.ServiceView) (Event, bool) {
	var ids []string
	for _, v := range after.Instances {
		if v.Lease == lease && s.concerns(v.Instance.ID) {
			ids = append(ids, v.Instance.ID)
		}
	}
	if c.deleted() {
		return s.event(c.rev(), good, "instance.heard", "instance", ids), len(ids) > 0
	}
	return s.event(c.rev(), warn, "instance.suspect", "instance", ids), len(ids) > 0
}
