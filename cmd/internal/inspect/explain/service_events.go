package explain

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/clip"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
)

// describe returns the event for a change of a registry key. It returns false if the change is only
// a side effect of another change.
func (s *serviceBuilder) describe(c change, after *catalog.ServiceView) (Event, bool) {
	if lease, ok := registry.ParseSuspect(c.key()); ok {
		return s.suspicion(c, lease, after)
	}
	kind, ref, err := registry.ParseKey(c.key())
	switch {
	case err != nil:
		return s.unreadable(c, err), !c.deleted()
	case kind == registry.KindInstance && c.deleted():
		e := s.removal(c, ref)
		s.removals = append(s.removals, e)
		return e, true
	case kind == registry.KindInstance:
		return s.registration(c, ref), true
	case kind == registry.KindHealth:
		return s.health(c, ref), after.Instance(ref.ID) != nil
	case kind == registry.KindOverride:
		return s.decision(c, "instance", ref.ID, ref.NoteKey()), true
	case kind == registry.KindNodeOverride:
		return s.decision(c, "node", ref.ID, keyspace.NodeNotes+ref.ID), true
	case c.deleted():
		return s.event(c.rev(), info, "service.policy_removed"), true
	}
	return s.policyChange(c, ref), true
}

func (s *serviceBuilder) policyChange(c change, ref registry.Ref) Event {
	const maxShown = 400
	policy, err := registry.DecodeService(ref.NS, ref.Svc, c.now.Value())
	if err != nil {
		return s.unreadable(c, err)
	}
	encode := func(p registry.Service) []byte {
		p.Reason, p.AtUnixMS = "", 0
		return p.Encode()
	}
	value := clip.After(string(encode(policy)), maxShown)
	e := s.event(c.rev(), info, "service.policy", "value", value).because(policy.Reason)
	if old, err := registry.DecodeService(ref.NS, ref.Svc, c.old.Value()); err == nil {
		old.By = policy.By // a different author is not a different policy
		e = e.withDiff(encode(old), encode(policy))
	}
	return e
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

// attributed returns e with a note if the client named an operator other than its own user. The
// cluster does not verify that name.
func (e Event) attributed(given string) Event {
	if given != "" && e.By != nil && e.By.User != "" && e.By.User != given {
		e.note("note.unverified", "who", given, "user", e.By.User)
	}
	return e
}

// noteWith returns the note that was written to key in the same revision as the deletion c.
func (s *serviceBuilder) noteWith(c change, key string) (n registry.Note, ok bool) {
	r := s.get(s.moment(c.rev()), key)
	ok = r.ModRevision() == c.rev() && json.Unmarshal(r.Value(), &n) == nil
	return n, ok
}

func (s *serviceBuilder) registration(c change, ref registry.Ref) Event {
	in, err := registry.DecodeInstance(ref, c.now.Value())
	if err != nil {
		e := s.unreadable(c, err)
		// Treat this as a removal, because the catalog omits an instance whose record it cannot
		// decode.
		e.Args["instance"], s.removals = ref.ID, append(s.removals, e)
		return e
	}
	old, err := registry.DecodeInstance(ref, c.old.Value())
	level, kind := info, "instance.updated"
	switch {
	case err == nil && c.old.Lease() != c.now.Lease():
		level, kind = warn, "instance.taken_over"
	case err == nil && old.State == in.State, in.State > registry.StateDraining:
	case in.State == registry.StateDraining && in.FollowsDrain:
		kind = "instance.follows_drain"
	case in.State == registry.StateDraining:
		kind = "instance.stopping"
	case in.State == registry.StateStarting:
		kind = "instance.starting"
	case c.old == nil && c.now.Version() > 1: // the previous version is compacted
	case err != nil:
		level, kind = good, "instance.registered"
	case old.State == registry.StateStarting || old.State == registry.StateDraining:
		level, kind = good, "instance.started"
	}
	var endpoints []string
	for i := range in.Endpoints {
		endpoints = append(endpoints, in.Endpoints[i].String())
	}
	if len(endpoints) == 0 && kind == "instance.registered" {
		kind = "instance.registered_bare"
	} else if len(endpoints) == 0 {
		endpoints = []string{"-"}
	}
	e := s.event(c.rev(), level, kind, "instance", ref.ID, "endpoints", endpoints, "node", in.Node, "owner", in.Owner)
	if err == nil {
		if kind != "instance.updated" {
			old.State = in.State // the event's text already says how the state changed
		}
		e = e.withDiff(old.Encode(), in.Encode())
	}
	return e
}

func (s *serviceBuilder) removal(c change, ref registry.Ref) Event {
	if n, ok := s.noteWith(c, ref.NoteKey()); ok {
		return s.event(c.rev(), warn, "instance.removed_by_hand", "instance", ref.ID, "who", s.operator(c, n.By)).because(n.Reason).attributed(n.By)
	}
	if kind := accidentKind(c, ref); kind != "" {
		return s.event(c.rev(), warn, kind, "instance", ref.ID)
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

// accidentKind returns the phrase for an accident other than the end of a lease, or "" if c is none.
func accidentKind(c change, ref registry.Ref) string {
	cause := removal.OfOrigin(c.now.Origin())
	in, _ := registry.DecodeInstance(ref, c.old.Value()) // an unreadable record has no epoch
	switch {
	case cause == removal.LeaseEnded || !cause.IsAccident(in.Epoch):
		return ""
	case cause == removal.ChecksFailed:
		return "instance.lapsed"
	case cause == removal.Crashed:
		return "instance.crashed"
	}
	return "instance.deleted"
}

// isPending reports whether a health record stands for a check that has not run yet. A registrar
// stores such a check as critical, although it has not failed.
func isPending(h *registry.Health) bool { return strings.HasSuffix(h.Reason, ": no result yet") }

// isRefresh reports whether c only updates the output in a health record. A registrar does that
// repeatedly while a check keeps failing.
func isRefresh(c change) bool {
	kind, ref, err := registry.ParseKey(c.key())
	if err != nil || kind != registry.KindHealth || c.deleted() {
		return false
	}
	old, oldErr := registry.DecodeHealth(ref, c.old.Value())
	now, nowErr := registry.DecodeHealth(ref, c.now.Value())
	return oldErr == nil && nowErr == nil && now.SameStatus(&old) && isPending(&now) == isPending(&old) &&
		hasTimedOut(&now) == hasTimedOut(&old)
}

func hasTimedOut(h *registry.Health) bool { return h.Status.Serving() && len(h.Provisional) > 0 }

// isEarlySign reports whether c begins or ends a provisional failure, whose effect depends on the other
// instances.
func isEarlySign(c change) bool {
	return slices.ContainsFunc([][]byte{c.old.Value(), c.now.Value()}, func(value []byte) bool {
		h, _ := registry.DecodeHealth(registry.Ref{}, value) // other records have no such field
		return len(h.Provisional) > 0
	})
}

func (s *serviceBuilder) health(c change, ref registry.Ref) Event {
	h, err := registry.DecodeHealth(ref, c.now.Value())
	switch {
	case c.deleted():
		return s.event(c.rev(), info, "instance.health_removed", "instance", ref.ID)
	case err != nil:
		return s.unreadable(c, err)
	case hasTimedOut(&h):
		return s.event(c.rev(), warn, "instance.timed_out", "instance", ref.ID, "checks", h.Provisional)
	case h.Status == registry.StatusPassing:
		return s.event(c.rev(), good, "instance.healthy", "instance", ref.ID)
	case isPending(&h):
		return s.event(c.rev(), info, "instance.unchecked", "instance", ref.ID)
	}
	level, kind := bad, "instance.check_failed"
	if h.Status == registry.StatusWarning {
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
	o, err := registry.DecodeOverride(s.ref(name), c.now.Value())
	if err != nil {
		return s.unreadable(c, err)
	}
	if scope == "node" && o.IsAgentDrain() {
		return s.event(c.rev(), warn, "node.agent_drained", "node", name)
	}
	var level, kind string
	switch {
	case o.Admin == registry.AdminDrain:
		level, kind = warn, scope+".drained"
	case o.Admin == registry.AdminMaintenance:
		level, kind = warn, scope+".maintenance"
	case o.Admin != "":
		level, kind = warn, "service.override_unknown"
	case o.Weight == 0 || scope == "node": // the catalog ignores the weight of a node
		level, kind = info, "service.override_empty"
	default:
		level, kind = info, scope+".weighted"
	}
	var until any = "?"
	if o.UntilUnix > 0 {
		until = time.Unix(o.UntilUnix, 0)
	}
	e := s.event(c.rev(), level, kind, scope, name, "name", name, "who", s.operator(c, o.By), "until", until, "weight", o.Weight)
	return e.because(o.Reason).attributed(o.By)
}

func (s *serviceBuilder) suspicion(c change, lease int64, after *catalog.ServiceView) (Event, bool) {
	var ids []string
	for _, v := range after.WithWorkers() {
		if v.Lease == lease && s.concerns(v.Instance.ID) {
			ids = append(ids, v.Instance.ID)
		}
	}
	if isEarly(c.now) {
		return s.event(c.rev(), warn, "instance.silent", "instance", ids), len(ids) > 0
	}
	if c.deleted() && s.how(c) != journal.Suspect {
		return s.event(c.rev(), info, "instance.unsuspected", "instance", ids), len(ids) > 0
	}
	if c.deleted() {
		return s.event(c.rev(), good, "instance.heard", "instance", ids), len(ids) > 0
	}
	return s.event(c.rev(), warn, "instance.suspect", "instance", ids), len(ids) > 0
}
