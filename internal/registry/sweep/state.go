package sweep

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

// state holds the records and pending losses that the leader has read from the store. Its
// methods do no I/O and read no clock.
type state struct {
	hosts     hostRecords
	services  serviceRecords
	outages   outageRecords
	passed    passedRecords
	departed  departures
	evictions evictions
	excuses   excuses
	// spareKept and spareExpired cover the kept instances and those in their suspect time.
	spareKept, spareExpired spareTimes
	// withdrawn holds the revision at which a kept instance was removed, unless it merely expired.
	withdrawn map[registry.Ref]int64
	// programLeases holds the leases to which instances were attached; see expiringProgramLeases.
	programLeases map[int64]bool
	// overridden holds the nodes of the newly written instances that have an override.
	overridden map[registry.Ref]string
	// Overdue hosts are not marked before markRetryAt, and replaced instances not sought before yieldAt.
	markRetryAt, yieldAt time.Time

	rev          int64 // the last revision whose events were read
	instancesRev int64 // the last revision that changed an instance
	// leases and earlier are the lease tables of this round and the one before.
	leases, earlier *lease.TableView
	changed         bool      // an event or a planned change calls for another plan
	due             time.Time // when to plan even without a change
	restUntil       time.Time // no plan is made before this time; see restPerHost
}

// restPerHost is how long the sweep rests, for each host, after a plan that found nothing to do. A
// plan visits every host, so this keeps the sweep's cost constant in a large fleet that always has
// changes. It has no effect below 2,500 hosts, and delays a record by up to 2 s with 10,000.
const restPerHost = 200 * time.Microsecond

// newState returns a state that knows the records in v, and will read the events after the
// revision from.
func newState(v *machine.View, from int64, limits limits, suspectTime time.Duration, now time.Time) *state {
	s := &state{rev: max(from, 1), leases: v.Leases, departed: departures{}}
	s.hosts = hostRecords{limits: limits, suspectTime: suspectTime, elected: now, losses: map[string]*hostrecord.Host{}}
	s.hosts.forgotten = map[string]int64{}
	s.services = serviceRecords{limit: limits.vanished, losses: map[string]serviceLoss{}}
	s.services.removed = map[string]removedInstances{}
	s.excuses.marked = map[int64]time.Time{}
	s.withdrawn, s.overridden = map[registry.Ref]int64{}, map[registry.Ref]string{}
	s.load(v, now)
	return s
}

func (s *state) load(v *machine.View, now time.Time) {
	s.changed, s.instancesRev = true, v.KV.Rev()
	s.hosts.records, s.hosts.orphans, s.services.records = map[string]*sweptHost{}, map[string]time.Time{}, map[string]*sweptService{}
	s.programLeases = map[int64]bool{}
	for r := range recordsBelow(v, instancePrefix) {
		s.programLeases[r.Lease()] = true
	}
	for _, prefix := range sweptPrefixes {
		for r := range recordsBelow(v, prefix) {
			s.reload(v, string(r.Key()), now)
		}
	}
}

// reload updates the state from the current value of a key that has one of sweptPrefixes.
func (s *state) reload(v *machine.View, key string, now time.Time) {
	if name, ok := strings.CutPrefix(key, hostrecord.VanishedPrefix); ok {
		s.services.reload(v, name, now)
	} else if node, ok := strings.CutPrefix(key, hostrecord.HostPrefix); ok {
		s.hosts.reload(v, node, now)
	} else if node, ok := strings.CutPrefix(key, hostrecord.AddressPrefix); ok {
		s.hosts.reload(v, node, now)
	}
}

var instancePrefix = registry.Leased()[0]

// A writeLookup returns the write that created a revision, if the journal has it.
type writeLookup func(rev int64) (journal.Write, bool)

// follow reads the events up to v's revision.
func (s *state) follow(v *machine.View, writeAt writeLookup, now time.Time) {
	s.earlier, s.leases = s.leases, v.Leases
	defer s.departed.prune(v, now)
	if s.rev == v.KV.Rev() {
		return
	}
	forgotten := map[string]int64{} // the revision at which each host was last forgotten
	visit := func(e mvcc.Event) bool {
		key := e.KV.Key()
		switch {
		case !hasPrefix(key, linkstate.Reserved):
		case hasPrefix(key, instancePrefix):
			s.changed, s.instancesRev = true, max(s.instancesRev, e.Rev)
			s.followInstance(v, e, writeAt, now)
		case hasPrefix(key, keyspace.Kept):
			s.instancesRev = max(s.instancesRev, e.Rev)
		case hasPrefix(key, hostrecord.DrainPrefix), hasPrefix(key, keyspace.Passed):
		case slices.ContainsFunc(sweptPrefixes, func(prefix string) bool { return hasPrefix(key, prefix) }):
			s.changed = true
			s.reload(v, string(key), now)
			write, _ := writeAt(e.Rev)
			s.followRecord(v, e, write.Address == ownAuthor, forgotten, now)
		}
		return true
	}
	if err := v.KV.Events(s.rev+1, v.KV.Rev(), visit); errors.Is(err, mvcc.ErrCompacted) {
		s.load(v, now)
		s.services.removed[""] = removedInstances{progressUnknown, now}
		_ = v.KV.Events(v.KV.CompactRev(), v.KV.Rev(), visit) // these revisions are not compacted
	}
	s.rev = v.KV.Rev()
	maps.DeleteFunc(s.services.losses, func(_ string, loss serviceLoss) bool {
		return loss.rev < forgotten[loss.Node] || !loss.inMaintenance && s.departed.explains(loss)
	})
}

// ownAuthor is the address that the journal has for the writes of this member's sweep.
var ownAuthor = access.Part{Name: "sweep"}.String()

// followRecord settles the losses that precede a change of a record, and adds the host to forgotten
// if the change forgets it. A loss is settled once it is written, even if the record is deleted
// later. A loss that is still unwritten is settled if someone else deletes the record.
func (s *state) followRecord(v *machine.View, e mvcc.Event, bySweep bool, forgotten map[string]int64, now time.Time) {
	key, forgets := string(e.KV.Key()), e.Delete && !bySweep
	if name, ok := strings.CutPrefix(key, hostrecord.VanishedPrefix); ok {
		if !e.Delete || forgets {
			delete(s.services.losses, name)
		}
		if forgets {
			delete(s.outages.down, serviceNamed(name))
			delete(s.services.removed, name)
			s.hosts.noteForgotten(serviceNamed(name), e.Rev)
		}
		return
	}
	node, isHost := strings.CutPrefix(key, hostrecord.HostPrefix)
	if isHost {
		s.departed.follow(v, node, e, bySweep, now)
	} else {
		// The address stands for the host only if the host has no record.
		node = strings.TrimPrefix(key, hostrecord.AddressPrefix)
		if !forgets {
			return
		}
		if _, recorded := hostAt(v, node, e.Rev); recorded {
			return
		}
	}
	delete(s.hosts.losses, node)
	if forgets && node != "" {
		forgotten[node] = e.Rev
	}
}

func hasPrefix(key []byte, prefix string) bool {
	return len(key) >= len(prefix) && string(key[:len(prefix)]) == prefix
}

func (s *state) followInstance(v *machine.View, e mvcc.Event, writeAt writeLookup, now time.Time) {
	_, ref, err := registry.ParseKey(string(e.KV.Key()))
	if err != nil {
		return
	}
	name, record := ref.NS+"/"+ref.Svc, e.KV
	var write journal.Write
	if e.Delete {
		record = e.Prev
		write, _ = writeAt(e.Rev)
	} else if r := s.services.records[name]; r != nil && r.rev < e.Rev && hasStarted(record) {
		r.returned = r.returned || !r.Outage || wasHealthy(v, ref, record)
	}
	if e.Delete || (e.Prev != nil && !hasStarted(record) && hasStarted(e.Prev)) {
		s.services.noteRemoval(v, ref, e.Rev, cmp.Or(write.Time, now))
	}
	switch {
	case !e.Delete:
		s.programLeases[record.Lease()] = true
		s.noteOverridden(v, ref, record.Value())
		s.hosts.noteIfHealthy(v, ref, record, writeAt)
	case write.How != journal.Expire:
		s.withdrawn[ref] = e.Rev
	}
	if l, _ := s.earlier.Lookup(record.Lease()); l.Suspect != 0 && write.Address == ownAuthor {
		write.How = journal.Expire // the sweep has only cut the suspect time short
	}

	// Only the last change of a service's instances counts, except for those already draining.
	if _, lost := s.services.losses[name]; lost && (!isDraining(e.Prev) || !isDraining(record)) {
		delete(s.services.losses, name)
	}
	ended := write.How == journal.Expire || write.How == journal.Revoke
	cause := removal.Deregistered
	if e.Delete && !ended {
		cause = removal.OfOrigin(e.KV.Origin())
	}
	if record == nil || !ended && cause == removal.Deregistered && len(s.hosts.losses) == 0 {
		return
	}
	in, err := registry.DecodeInstance(ref, record.Value())
	if err != nil {
		return
	}
	if accident, ok := accidents[cause]; ok && cause.IsAccident(in.Epoch) && in.State != registry.StateDraining {
		loss := serviceLoss{Vanished: describeLastInstance(&in), rev: e.Rev}
		loss.Since, loss.Cause = hostrecord.Time(cmp.Or(write.Time, now)), accident
		s.services.noteLoss(name, loss, now)
	}
	if !ended || isCleanExit(&in, write.How) {
		delete(s.hosts.losses, in.Node)
		return
	}
	at := hostrecord.Time(write.Time)
	loss := serviceLoss{Vanished: describeLastInstance(&in), rev: e.Rev, lease: record.Lease()}
	loss.Since, loss.Revoked = at, write.How == journal.Revoke
	if in.Owner == in.Node {
		loss.epoch = in.Epoch
	}
	if h, _ := hostAt(v, in.Node, e.Rev); !h.Left.IsZero() && h.Lease == loss.lease || s.departed.explains(loss) {
		delete(s.hosts.losses, in.Node)
		// Maintenance excuses the host, but nobody meant its services to end.
		if loss.inMaintenance = s.departed.wasInMaintenance(v, loss); loss.inMaintenance {
			s.services.noteLoss(name, loss, now)
		}
		return
	}
	s.services.noteLoss(name, loss, now)
	l, _ := s.earlier.Lookup(record.Lease())
	if write.How == journal.Expire {
		s.hosts.noteExpiry(&in, l, at)
	} else {
		s.hosts.noteRevocation(in.Node, record.Lease())
	}
}

// isCleanExit reports whether an instance meant to go when its lease ended. That is so if it was
// draining. Clients of the HTTP API and of discovery.Announce also deregister by revoking a lease.
func isCleanExit(in *registry.Instance, how journal.How) bool {
	if simbug.On(simbug.ExpiryLooksClean) {
		return true
	}
	return in.State == registry.StateDraining || how == journal.Revoke && (in.Owner == "http" || in.Owner == "sdk")
}

// isDue reports whether plan may find something to do. The end of a lease without keys makes no
// event, so any change of the leases counts.
func (s *state) isDue(now time.Time) bool {
	if len(s.hosts.records)+len(s.hosts.orphans)+len(s.hosts.losses)+len(s.services.records)+len(s.services.losses) == 0 {
		return false
	}
	s.changed = s.changed || s.leases != s.earlier
	return (s.changed || !now.Before(s.due)) && !now.Before(s.restUntil)
}

// plan returns the changes to make. A change that is not made is planned again in the next round.
func (s *state) plan(v *machine.View, registry *catalog.Snapshot, now time.Time) *plan {
	p := &plan{}
	s.services.plan(p, v, now)
	waiting := s.hosts.plan(p, v, registry, now)
	s.changed, s.due = waiting || !p.isEmpty(), now.Add(time.Minute)
	if rest := time.Duration(len(s.hosts.records)) * restPerHost; !s.changed && rest > roundEvery {
		s.restUntil = now.Add(rest)
	}
	return p
}

// An agedRecord is a record that will be deleted when it is too old, or if there are too many.
type agedRecord struct {
	name  string
	since time.Time
}

// overdue returns the records that are older than the retention or beyond the limit.
func overdue(records []agedRecord, limit int, now time.Time) []agedRecord {
	if len(records) > limit {
		slices.SortFunc(records, func(a, b agedRecord) int { return cmp.Or(a.since.Compare(b.since), cmp.Compare(a.name, b.name)) })
	}
	excess := max(0, len(records)-limit)
	rest := slices.DeleteFunc(records[excess:], func(r agedRecord) bool { return now.Sub(r.since) < hostrecord.Retention })
	return records[:excess+len(rest)]
}

// notAfter returns t, or now if t is later. An agent's clock may be wrong.
func notAfter(t, now time.Time) time.Time {
	if t.After(now) {
		return now
	}
	return t
}
