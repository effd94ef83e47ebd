package registrar

import (
	"bytes"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
)

// A storedRecord is the reconciler's copy of an instance that is stored under its lease.
type storedRecord struct {
	encoded string // the result of Instance.EncodeKnown
	state   registry.State
	source  string
	epoch   uint64
	start   int64
	health  *registry.Health
	// rev is the revision of the instance's key. It is 0 if that is unknown, or if the record has
	// fields that a rewrite must keep.
	rev   int64
	wrote time.Time // when this process last wrote only the instance's health
}

// misleads reports whether traffic could be misdirected if the stored record were not replaced with
// the desired record w.
func (h storedRecord) misleads(w desiredRecord) bool {
	if h.state == registry.StateStarting || h.state == registry.StateDraining {
		return false
	}
	in, err := registry.DecodeInstance(w.instance.Ref(), []byte(h.encoded))
	if err != nil || endpoints(&in) != endpoints(&w.instance) {
		return true
	}
	status := registry.Effective(&w.instance, w.health, nil, false)
	return !status.Serving() && status != registry.Effective(&in, h.health, nil, false)
}

// outdated reports whether a record adopted from an earlier process must be replaced before the
// checks of d have decided on a status. That is the case if the addresses have changed and the
// decision could take long. It could take long if an undecided check is a ttl check or has already
// been probed once.
func (h storedRecord) outdated(d definition, states map[probe.Key]probe.State) bool {
	ref, slow := d.instance.Ref(), false
	for id, c := range d.checks {
		s := states[probe.Key{Instance: ref, Check: id}]
		slow = slow || !s.Decided && (c.Kind == registry.CheckTTL || !s.At.IsZero())
	}
	if !slow || d.unresolved {
		return false
	}
	in, err := registry.DecodeInstance(ref, []byte(h.encoded))
	return err == nil && !sameAddresses(&in, &d.instance)
}

// A plan lists the writes that bring the store to the desired state.
type plan struct {
	register   []registry.Ref
	health     []registry.Ref
	deregister []registry.Ref
	// healthDue is when the rate limit allows a postponed health write, or zero if no write is
	// postponed.
	healthDue time.Time
}

// postpone records that a health write becomes due at the given time.
func (p *plan) postpone(at time.Time) {
	if p.healthDue.IsZero() || at.Before(p.healthDue) {
		p.healthDue = at
	}
}

// healthGap is the minimum time between health writes for one instance.
const healthGap = time.Second

// diff returns the plan that turns the stored records into the desired ones. The map "conflicts"
// has an entry for each instance that another registrar holds. The entry is the state that this
// registrar tried to write. That write is not tried again until all records are reread.
func diff(
	desired map[registry.Ref]desiredRecord, stored map[registry.Ref]storedRecord,
	conflicts map[registry.Ref]registry.State, now time.Time,
) plan {
	var p plan
	for _, ref := range sortedRefs(desired) {
		w := desired[ref]
		h, ok := stored[ref]
		offered, conflict := conflicts[ref]
		if !w.reasonDue.IsZero() {
			p.postpone(w.reasonDue)
		}
		switch {
		case w.pending && !w.amended || conflict && offered == w.instance.State:
		case !ok || h.encoded != string(w.instance.Encode()) || (w.health == nil) != (h.health == nil):
			p.register = append(p.register, ref)
		case !sameVerdict(w.health, h.health) || w.health != nil && w.health.Reason != h.health.Reason:
			if at := h.wrote.Add(healthGap); at.After(now) {
				p.postpone(at)
				continue
			}
			p.health = append(p.health, ref)
		case w.health != nil && !maps.Equal(w.health.Reports, h.health.Reports):
			if at := h.wrote.Add(reportsGap); at.After(now) {
				p.postpone(at)
				continue
			}
			p.health = append(p.health, ref)
		}
	}
	for _, ref := range sortedRefs(stored) {
		if _, ok := desired[ref]; !ok {
			p.deregister = append(p.deregister, ref)
		}
	}
	return p
}

func sortedRefs[V any](m map[registry.Ref]V) []registry.Ref {
	type named struct {
		name string
		ref  registry.Ref
	}
	all := make([]named, 0, len(m))
	for ref := range m {
		all = append(all, named{ref.String(), ref})
	}
	slices.SortFunc(all, func(a, b named) int { return strings.Compare(a.name, b.name) })
	refs := make([]registry.Ref, len(all))
	for i, n := range all {
		refs[i] = n.ref
	}
	return refs
}

// fromRecord converts a record from the store. It returns false unless the record is attached to
// the given lease.
func fromRecord(rec registry.Record, lease int64) (storedRecord, bool) {
	if rec.Rev == 0 || rec.Lease != lease {
		return storedRecord{}, false
	}
	if rec.Err != nil || rec.Health != nil && rec.HealthLease != lease {
		return storedRecord{}, true // the zero value forces a rewrite
	}
	return storedRecord{
		encoded: string(rec.Instance.EncodeKnown()), state: rec.Instance.State, source: rec.Instance.Source, epoch: rec.Instance.Epoch,
		start: rec.Instance.StartUnixMS, health: rec.Health, rev: plainRev(&rec, rec.Rev),
	}, true
}

// plainRev returns rev, or 0 if rec has fields of a later release. rec may be nil.
func plainRev(rec *registry.Record, rev int64) int64 {
	if rec == nil {
		return rev
	}
	var health registry.Health
	if rec.Health != nil {
		health.KeepUnknown(rec.Health)
	}
	if !bytes.Equal(rec.Instance.Encode(), rec.Instance.EncodeKnown()) || !reflect.ValueOf(health).IsZero() {
		return 0
	}
	return rev
}
