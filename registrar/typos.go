package registrar

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
)

// typos tells a mistyped check from one that the application fails on purpose. Both get an answer
// such as 404, but only the second has passed before:
//
//	last passed with  check    answer  mistyped
//	/health           /helth   404     yes
//	/health           /health  404     no: the health file was removed
//	/health           /helth   503     no
//	nothing           /helth   404     no
//
// Each instance's health says with which checks it last passed. The leader collects that in a record
// for the service, which the reconciler reads only while a check gets such an answer. Package
// catalog decides whether an instance with a mistyped check gets traffic.
type typos struct {
	instances map[registry.Ref]*typoState
	// records holds the leader's record for each service that has a check in doubt. A key has no ID.
	records map[registry.Ref]*passedRecord
	// mistyped holds the IDs of each instance's mistyped checks. Any goroutine may read it.
	mistyped atomic.Pointer[map[registry.Ref][]string]
}

// A typoState is what is known about one instance.
type typoState struct {
	passed   []string // see registry.Health.Passed
	mistyped []string
	// excused is set if only mistyped checks made the instance fail in the last round.
	excused bool
	// inMaintenance is set if the instance's definition drains it.
	inMaintenance bool
}

type passedRecord struct {
	checks   []string
	rereadAt time.Time
}

// passedPoll is how often a record is read again, because another instance may pass meanwhile.
const passedPoll = 5 * time.Second

// judge decides which checks are mistyped, and which records that depends on.
func (t *typos) judge(
	defs map[registry.Ref]definition, states map[probe.Key]probe.State, stored map[registry.Ref]storedRecord,
) {
	instances, records := make(map[registry.Ref]*typoState, len(defs)), map[registry.Ref]*passedRecord{}
	mistyped := map[registry.Ref][]string{}
	for ref, d := range defs {
		s := t.instances[ref]
		if s == nil {
			s = new(typoState)
		}
		instances[ref] = s
		if s.passed == nil { // an earlier process may know more
			r := stored[ref]
			s.passed, s.excused = r.lastPassed(), s.excused || r.health.FailsByMistake()
		}
		if d.unresolved || d.heldBack != "" {
			continue
		}

		s.inMaintenance = d.instance.State == registry.StateDraining
		s.notePassing(&d, states)
		s.judge(&d, states, func() []string {
			service := registry.Ref{NS: ref.NS, Svc: ref.Svc}
			records[service] = cmp.Or(t.records[service], new(passedRecord))
			return records[service].checks
		})
		if len(s.mistyped) > 0 {
			mistyped[ref] = s.mistyped
		}
	}
	t.instances, t.records = instances, records
	t.mistyped.Store(&mistyped)
}

// lastPassed returns the checks with which the stored instance last passed, or nil if that is
// unknown. An instance without checks has no health to hold them.
func (h storedRecord) lastPassed() []string {
	switch {
	case h.health != nil:
		return h.health.Passed
	case h.state == registry.StateUp:
		return []string{registry.NoChecks}
	}
	return nil
}

// notePassing records the instance's checks if they all pass. An initial status, or one that a
// check has inherited from its previous definition, proves nothing.
func (s *typoState) notePassing(d *definition, states map[probe.Key]probe.State) {
	var passed []string
	for id, c := range d.checks {
		st := states[probe.Key{Instance: d.instance.Ref(), Check: id}]
		if !st.Status.Serving() || !st.Served && (c.Kind == registry.CheckHTTP || c.Kind == registry.CheckGRPC) {
			return
		}
		passed = append(passed, c.Fingerprint(&d.instance))
	}
	if len(passed) == 0 {
		passed = []string{registry.NoChecks}
	}
	slices.Sort(passed)
	s.passed = slices.Compact(passed)
}

// judge sets s.mistyped. ofService returns the checks with which the service last passed.
func (s *typoState) judge(d *definition, states map[probe.Key]probe.State, ofService func() []string) {
	var mistyped []string
	for id, c := range d.checks {
		switch st := states[probe.Key{Instance: d.instance.Ref(), Check: id}]; {
		case st.Served || c.Kind == registry.CheckTTL:
		case st.At.IsZero() || st.Last.Serving():
			// A changed check inherits the instance's failure until it has results, and its excuse too.
			// Otherwise the correction of a typo would interrupt the traffic.
			if s.excused {
				mistyped = append(mistyped, id)
			}
		case st.Unrecognized:
			own := c.Fingerprint(&d.instance)
			if slices.Contains(s.passed, own) {
				continue
			}
			if others := ofService(); len(s.passed)+len(others) > 0 && !slices.Contains(others, own) {
				mistyped = append(mistyped, id)
			}
		}
	}
	slices.Sort(mistyped)
	s.mistyped = mistyped
}

// annotate adds the findings to the health of a desired record.
func (t *typos) annotate(w *desiredRecord, draining bool) {
	s := t.instances[w.instance.Ref()]
	if w.health == nil {
		return
	}
	w.health.Passed = s.passed
	// A starting instance keeps its state during a drain, so readers would not see the drain.
	if !draining && !s.inMaintenance {
		for _, id := range s.mistyped {
			if !w.health.Checks[id].Serving() {
				w.health.Mistyped = append(w.health.Mistyped, id)
			}
		}
	}
	s.excused = w.health.FailsByMistake()
}

// withoutLimits applies withoutLimit to all definitions. It does not modify defs.
func (t *typos) withoutLimits(defs map[registry.Ref]definition) map[registry.Ref]definition {
	mistyped := *t.mistyped.Load()
	if len(mistyped) > 0 {
		defs = maps.Clone(defs)
	}
	for ref := range mistyped {
		defs[ref] = t.withoutLimit(defs[ref])
	}
	return defs
}

// withoutLimit returns d without deregister_after for its mistyped checks, which would otherwise
// empty the service after all.
func (t *typos) withoutLimit(d definition) definition {
	mistyped := t.mistyped.Load()
	if mistyped == nil || len((*mistyped)[d.instance.Ref()]) == 0 {
		return d
	}
	limits := map[string]time.Duration{}
	maps.Copy(limits, d.ownLimits)
	for _, id := range (*mistyped)[d.instance.Ref()] {
		limits[id] = 0
	}
	d.ownLimits = limits
	return d
}

// A passedReader is a Store that can read the leader's records; see registry.Registry.LastPassed.
type passedReader interface {
	LastPassed(ctx context.Context, ns, name string) ([]string, error)
}

// readPassed reads the records that are due, and reports whether one has changed. If a record cannot
// be read, the instances are judged by what was known before.
func (rc *reconciler) readPassed(ctx context.Context, now func() time.Time) (changed bool) {
	reader, reachable := rc.store.(passedReader)
	for service, r := range rc.typos.records {
		if now().Before(r.rereadAt) {
			continue
		}
		if reachable {
			err := rc.lease.call(ctx, func(ctx context.Context) error {
				checks, err := reader.LastPassed(ctx, service.NS, service.Svc)
				if err == nil && !slices.Equal(checks, r.checks) {
					r.checks, changed = checks, true
				}
				return err
			})
			reachable = err == nil || isRejection(err) // one timeout is enough for a pass
		}
		r.rereadAt = now().Add(passedPoll)
	}
	return changed
}
