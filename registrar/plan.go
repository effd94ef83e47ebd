package registrar

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/probe"
)

// held is what the agent knows to be stored under its lease for one instance.
type held struct {
	encoded string // the instance as Encode gives it, without unknown fields
	state   discovery.State
	source  string
	health  *discovery.Health
	wrote   time.Time // when its health alone was last written by this process
}

// misleads reports whether leaving the stored record in place of w could misdirect traffic.
func (h held) misleads(w wish) bool {
	if h.state == discovery.StateStarting || h.state == discovery.StateDraining {
		return false
	}
	in, err := discovery.DecodeInstance(w.instance.Ref(), []byte(h.encoded))
	if err != nil || endpoints(&in) != endpoints(&w.instance) {
		return true
	}
	status := discovery.Effective(&w.instance, w.health, nil, false)
	return !status.Serving() && status != discovery.Effective(&in, h.health, nil, false)
}

// outdated reports whether an adopted record must not wait for the checks of d to decide: d has
// other endpoints, and a check needs more than its first probe.
func (h held) outdated(d definition, states map[probe.Key]probe.State) bool {
	ref, slow := d.instance.Ref(), false
	for id, c := range d.checks {
		s := states[probe.Key{Instance: ref, Check: id}]
		slow = slow || !s.Decided && (c.Kind == discovery.CheckTTL || !s.At.IsZero())
	}
	if !slow || d.unresolved {
		return false
	}
	in, err := discovery.DecodeInstance(ref, []byte(h.encoded))
	return err == nil && !samePlace(&in, &d.instance)
}

// plan is what must be done so that the store says what is wished.
type plan struct {
	register   []discovery.Ref
	health     []discovery.Ref
	deregister []discovery.Ref
	// later is when a health record that was held back may be written; zero if none was.
	later time.Time
}

// healthGap bounds the health writes of one instance.
const healthGap = time.Second

// diff compares. refused are instances in another registrar's hands, by the state they were offered in: they aren't
// offered so again until everything is read anew.
func diff(wishes map[discovery.Ref]wish, stored map[discovery.Ref]held, refused map[discovery.Ref]discovery.State, now time.Time) plan {
	var p plan
	for _, ref := range sortedRefs(wishes) {
		w := wishes[ref]
		h, ok := stored[ref]
		offered, refusal := refused[ref]
		switch {
		case w.pending || refusal && offered == w.instance.State:
		case !ok || h.encoded != string(w.instance.Encode()) || (w.health == nil) != (h.health == nil):
			p.register = append(p.register, ref)
		case !w.health.SameStatus(h.health) || h.state == discovery.StateStarting && w.health != nil && w.health.Reason != h.health.Reason:
			if at := h.wrote.Add(healthGap); at.After(now) {
				if p.later.IsZero() || at.Before(p.later) {
					p.later = at
				}
				continue
			}
			p.health = append(p.health, ref)
		}
	}
	for _, ref := range sortedRefs(stored) {
		if _, ok := wishes[ref]; !ok {
			p.deregister = append(p.deregister, ref)
		}
	}
	return p
}

func sortedRefs[V any](m map[discovery.Ref]V) []discovery.Ref {
	return slices.SortedFunc(maps.Keys(m), func(a, b discovery.Ref) int {
		return strings.Compare(a.String(), b.String())
	})
}

func sortedIDs(m map[string]discovery.Check) []string { return slices.Sorted(maps.Keys(m)) }

// fromRecord is what a record read from the store amounts to, if it is under the lease.
func fromRecord(rec discovery.Record, lease int64) (held, bool) {
	if rec.Rev == 0 || rec.Lease != lease {
		return held{}, false
	}
	if rec.Err != nil || rec.Health != nil && rec.HealthLease != lease {
		return held{}, true // rewrite it
	}
	return held{encoded: string(rec.Instance.EncodeKnown()), state: rec.Instance.State, source: rec.Instance.Source, health: rec.Health}, true
}
