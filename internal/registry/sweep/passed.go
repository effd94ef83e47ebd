package sweep

import (
	"bytes"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

const (
	// maxPassed limits the fingerprints in a record. A service with more has no record, because a
	// partial list would make the other checks look mistyped.
	maxPassed = 64
	// unusedEvery is how often the leader looks for the records of services without instances.
	unusedEvery = time.Hour
)

// passedRecords records the checks with which each service last passed. A record outlives the
// service's instances, so that their replacements can tell whether their checks are new.
type passedRecords struct {
	// current holds the services whose records needed no change in the last search.
	current map[*catalog.ServiceView]bool
	// settled is the snapshot in which that was true of all services.
	settled             *catalog.Snapshot
	restUntil, unusedAt time.Time
}

// plan adds the changes of the records to p.
func (r *passedRecords) plan(p *plan, v *machine.View, reg *catalog.Snapshot, now time.Time) {
	if !now.Before(r.unusedAt) {
		planUnused(p, v, reg, now)
		r.unusedAt, r.current, r.settled = now.Add(unusedEvery), nil, nil
	}
	if reg == r.settled || now.Before(r.restUntil) {
		return
	}

	current := make(map[*catalog.ServiceView]bool, len(r.current))
	r.settled = reg
	for service := range reg.Services("") {
		if !r.current[service] && planPassed(p, v, service) {
			r.settled = nil // the write may fail
			continue
		}
		current[service] = true
	}
	r.current, r.restUntil = current, now.Add(time.Duration(len(current))*restPerService)
}

// planPassed plans the change of one service's record, and reports whether it needs one.
//
// While an instance is healthy, the record lists the checks with which the registered instances
// last passed. Otherwise it loses none, because the instances that leave may return.
func planPassed(p *plan, v *machine.View, service *catalog.ServiceView) bool {
	if len(service.Instances) == 0 {
		return false
	}
	var checks []string
	healthy := false
	for _, i := range service.Instances {
		if i.Health != nil && len(i.Health.Passed) > 0 {
			checks, healthy = append(checks, i.Health.Passed...), healthy || i.Health.Status.Serving()
		}
	}

	c, stored := keyChange{key: registry.PassedKey(service.NS, service.Name)}, []byte(nil)
	if r, ok := v.KV.Get([]byte(c.key)); ok {
		old, err := hostrecord.Decode[hostrecord.Passed](r.Value())
		if err != nil {
			return false // it may be from a later release
		}
		c.rev, stored = r.ModRevision(), r.Value()
		if !healthy {
			checks = append(checks, old.Checks...)
		}
	}
	slices.Sort(checks)
	kind := deletes
	if checks = slices.Compact(checks); len(checks) > 0 && len(checks) <= maxPassed {
		kind, c.value = passedPuts, hostrecord.Encode(hostrecord.Passed{Checks: checks})
	}
	if bytes.Equal(c.value, stored) {
		return false
	}
	p.add(kind, c)
	return true
}

// planUnused stamps the records of the services without instances, and deletes them when they are
// old.
func planUnused(p *plan, v *machine.View, reg *catalog.Snapshot, now time.Time) {
	for r := range recordsBelow(v, keyspace.Passed) {
		name := strings.TrimPrefix(string(r.Key()), keyspace.Passed)
		n := serviceNamed(name)
		if service := reg.Service(n.NS, n.Name); service != nil && len(service.Instances) > 0 {
			continue
		}
		c := keyChange{key: string(r.Key()), rev: r.ModRevision()}
		switch record, err := hostrecord.Decode[hostrecord.Passed](r.Value()); {
		case err != nil:
		case record.Unused.IsZero():
			record.Unused = hostrecord.Time(now)
			c.value = hostrecord.Encode(record)
			p.add(passedPuts, c)
		case now.Sub(record.Unused) >= hostrecord.Retention:
			p.add(deletes, c)
		}
	}
}
