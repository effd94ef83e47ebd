package sweep

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/app/inspect/hosts"
	"github.com/musterhq/muster/internal/app/inspect/problem"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

const (
	outageAfter = problem.OutageAfter
	// outageGap is how long an outage may go unseen, as between a removal and its record.
	outageGap = 3 * time.Second
	// restPerService is how long the search for outages rests for each service that it has examined.
	restPerService = 200 * time.Microsecond
)

// outageRecords records the outages that have lasted, and ends them. The rules of package problem decide
// which services are down. Those rules cannot tell a drained or removed failure from planned work
// without the record.
type outageRecords struct {
	unwell   problem.Index
	vanished hosts.Index
	// down holds the outages without a record. It is nil before a leader's first search.
	down map[catalog.ServiceName]downtime
	// dates holds the times of the revisions that the last search needed. A busy journal forgets them.
	dates     map[int64]time.Time
	restUntil time.Time
}

type downtime struct{ since, seen time.Time }

func serviceNamed(name string) catalog.ServiceName {
	ns, svc, _ := strings.Cut(name, "/")
	return catalog.ServiceName{NS: ns, Name: svc}
}

// planOutages adds the changes of the outages' records to p.
func (s *state) planOutages(
	p *plan, v *machine.View, registry *catalog.Snapshot, j *journal.Journal, now time.Time,
) {
	if now.Before(s.outages.restUntil) {
		return
	}
	records := s.services.records
	for name, r := range records {
		n := serviceNamed(name)
		switch service := registry.Service(n.NS, n.Name); {
		case !r.Outage:
		case problem.Recovered(registry, n), r.Instance == "" && !expectsInstances(service):
			p.add(deletes, keyChange{key: hostrecord.VanishedPrefix + name, rev: r.rev})
		default:
			s.planRecord(p, name, service, r.since)
		}
	}

	s.outages.search(v, registry, records, j, now)
	room := s.services.limit - len(records)
	for n, d := range s.outages.down {
		name := n.String()
		if d.seen.Sub(d.since) < outageAfter {
			continue
		}
		if records[name] == nil {
			room--
		}
		if records[name] != nil || (room >= 0 && changeOf(v, hostrecord.VanishedPrefix+name).rev == 0) {
			s.planRecord(p, name, registry.Service(n.NS, n.Name), d.since)
		}
	}
}

func expectsInstances(service *catalog.ServiceView) bool {
	return service != nil && service.Policy.MinHealthy > 0
}

// planRecord writes the record of an outage, unless it is current. The record names an instance that
// remains, so that forgetting another host does not end the outage. The service may be nil.
func (s *state) planRecord(p *plan, name string, service *catalog.ServiceView, since time.Time) {
	var remaining []*catalog.InstanceView
	if service != nil {
		remaining = service.WithWorkers()
	}
	old := cmp.Or(s.services.records[name], &sweptService{})
	isNamed := func(i *catalog.InstanceView) bool {
		return i.Instance.ID == old.Instance && i.Instance.Node == old.Node
	}

	record := old.Vanished
	switch {
	case len(remaining) > 0 && !slices.ContainsFunc(remaining, isNamed):
		record = describeLastInstance(&remaining[0].Instance)
		record.Cause = hostrecord.CauseOutage
	case old.Outage, old.returned, old.Instance == "" && !expectsInstances(service):
		return
	case old.rev != 0:
		since = old.since
	}
	record.Outage, record.Since = true, hostrecord.Time(since)
	p.add(vanishedPuts,
		keyChange{key: hostrecord.VanishedPrefix + name, rev: old.rev, value: hostrecord.Encode(record)})
}

// search updates o.down.
func (o *outageRecords) search(
	v *machine.View, registry *catalog.Snapshot, records map[string]*sweptService, j *journal.Journal, now time.Time,
) {
	isSettled := func(n catalog.ServiceName) bool {
		r := records[n.String()]
		return (r != nil && r.Outage) || problem.Recovered(registry, n)
	}
	state := &problem.State{
		Now: now, Registry: registry, History: o.history(v, j, now), Vanished: o.vanished.Vanished(v),
		Hosts:    hosts.Source{Lease: hosts.LeasesIn(v)},
		Readable: func(interval.Range) bool { return true },
	}
	unwell := o.unwell.Unwell(registry)
	for _, service := range unwell {
		if !isSettled(catalog.ServiceName{NS: service.NS, Name: service.Name}) {
			state.Unwell = append(state.Unwell, service)
		}
	}
	o.restUntil = now.Add(time.Duration(len(unwell)+len(records)) * restPerService)

	elected := o.down == nil
	if elected {
		o.down = map[catalog.ServiceName]downtime{}
	}
	for n, start := range problem.Outages(state) {
		since := cmp.Or(o.down[n].since, now)
		if elected && !start.Since.IsZero() { // the outage began under the previous leader
			since = now.Add(-min(now.Sub(start.Since), replayTime))
		}
		o.down[n] = downtime{since, now}
	}
	maps.DeleteFunc(o.down, func(n catalog.ServiceName, d downtime) bool {
		return now.Sub(d.seen) > outageGap || isSettled(n)
	})
}

// history returns the history for one search. A revision of unknown age counts from its first use.
func (o *outageRecords) history(v *machine.View, j *journal.Journal, now time.Time) problem.History {
	at, _ := v.KV.At(0) // the current revision always exists
	known := o.dates
	o.dates = map[int64]time.Time{}
	return problem.StoredHistory{At: at, When: func(rev int64) problem.Start {
		if rev == 0 {
			return problem.Start{}
		}
		write, _ := j.Lookup(rev)
		o.dates[rev] = cmp.Or(write.Time, known[rev], now)
		return problem.Start{Since: o.dates[rev]}
	}}
}
