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
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/diagnosis/hosts"
	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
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

type downtime struct {
	since, seen time.Time
	// See hostrecord.Vanished.
	starting bool
	lostHost string
}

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
	maps.DeleteFunc(s.services.removed, func(_ string, r removedInstances) bool { return now.Sub(r.last) > replayTime })
	records := s.services.records
	for name, r := range records {
		if !r.Outage {
			continue
		}
		n := serviceNamed(name)
		service := registry.Service(n.NS, n.Name)
		starting := r.Starting && s.progressOf(v, name, service) != started
		end := keyChange{key: hostrecord.VanishedPrefix + name, rev: r.rev}
		switch {
		case problem.Recovered(registry, n), r.LostHost != "" && s.isExcused(v, registry, r.LostHost):
			p.add(deletes, end)
		case r.LostHost != "": // the search finds out whether the host is still the only cause
		case r.Instance == "" && !expectsInstances(service):
			p.add(deletes, end)
		case starting && !expectsInstances(service) && !hasInstances(v, name):
			end.withoutInstances = name
			p.add(deletes, end)
		default:
			s.planRecord(p, name, service, downtime{since: r.since, starting: starting})
		}
	}

	state := s.outages.ruleState(v, registry, j, now)
	state.Hosts.Records = s.hosts.unreplaced()
	unwell := s.outages.unwell.Unwell(registry)
	s.outages.restUntil = now.Add(time.Duration(len(unwell)+len(records)) * restPerService)
	planDrains(p, v, state, unwell)
	s.searchOutages(v, state, unwell)
	room := s.services.limit - len(records)
	for n, d := range s.outages.down {
		name := n.String()
		if !d.seen.Equal(now) || now.Sub(d.since) < outageAfter {
			continue
		}
		if records[name] == nil {
			room--
		}
		if records[name] != nil || (room >= 0 && changeOf(v, hostrecord.VanishedPrefix+name).rev == 0) {
			s.planRecord(p, name, registry.Service(n.NS, n.Name), d)
		}
	}
}

// isExcused reports whether a lost host was drained or forgotten before it returned.
func (s *state) isExcused(v *machine.View, reg *catalog.Snapshot, node string) bool {
	return !hasInstance(v, reg, node, nil) &&
		(s.hosts.records[node] == nil || isDrain(v, registry.NodeOverrideKey(node)))
}

func expectsInstances(service *catalog.ServiceView) bool {
	return service != nil && service.Policy.MinHealthy > 0
}

// planRecord writes the record of an outage, unless it is current. The record names an instance that
// remains, so that forgetting another host does not end the outage. The service may be nil.
func (s *state) planRecord(p *plan, name string, service *catalog.ServiceView, d downtime) {
	var remaining []*catalog.InstanceView
	if service != nil {
		remaining = service.WithWorkers()
	}
	old := cmp.Or(s.services.records[name], &sweptService{})
	isNamed := func(i *catalog.InstanceView) bool {
		return i.Instance.ID == old.Instance && i.Instance.Node == old.Node
	}

	record, since := old.Vanished, d.since
	switch {
	case len(remaining) > 0 && !slices.ContainsFunc(remaining, isNamed):
		record = describeLastInstance(&remaining[0].Instance)
		record.Cause = hostrecord.CauseOutage
	case old.Starting && !d.starting, old.Outage && old.LostHost != d.lostHost:
	case old.Outage, old.returned, old.Instance == "" && d.lostHost == "" && !expectsInstances(service):
		return
	case old.rev != 0:
		since = old.since
	}
	record.Outage, record.Since, record.Starting = true, hostrecord.Time(since), d.starting
	record.LostHost = d.lostHost
	p.add(vanishedPuts,
		keyChange{key: hostrecord.VanishedPrefix + name, rev: old.rev, value: hostrecord.Encode(record)})
}

// ruleState returns the input of the rules for one search, without any services to examine.
func (o *outageRecords) ruleState(
	v *machine.View, registry *catalog.Snapshot, j *journal.Journal, now time.Time,
) *problem.State {
	return &problem.State{
		Now: now, Registry: registry, History: o.history(v, j, now), Vanished: o.vanished.Vanished(v),
		Hosts:    hosts.Source{Registry: registry, Lease: hosts.LeasesIn(v)},
		Readable: func(interval.Range) bool { return true },
	}
}

// searchOutages updates s.outages.down.
func (s *state) searchOutages(v *machine.View, state *problem.State, unwell []*catalog.ServiceView) {
	o, records, now := &s.outages, s.services.records, state.Now
	isSettled := func(n catalog.ServiceName) bool {
		r := records[n.String()]
		return (r != nil && r.Outage && r.LostHost == "") || problem.Recovered(state.Registry, n)
	}
	for _, service := range unwell {
		if !isSettled(catalog.ServiceName{NS: service.NS, Name: service.Name}) {
			state.Unwell = append(state.Unwell, service)
		}
	}

	elected := o.down == nil
	if elected {
		o.down = map[catalog.ServiceName]downtime{}
	}
	for n, outage := range problem.Outages(state) {
		d, known := o.down[n]
		service := state.Registry.Service(n.NS, n.Name)
		if !known {
			d = downtime{since: now, starting: records[n.String()] == nil && hasInstances(v, n.String())}
		}
		if elected && !outage.Since.IsZero() { // the outage began under the previous leader
			d.since = now.Add(-min(now.Sub(outage.Since), replayTime))
		}
		if d.starting {
			// What a compaction hides matters only if it was not seen before.
			found := s.progressOf(v, n.String(), service)
			d.starting = found == stillStarting || known && found == progressUnknown
		}
		d.seen, d.lostHost = now, outage.LostHost
		o.down[n] = d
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
