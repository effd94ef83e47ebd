// Package hosts combines host records, leases and registered instances into a list of hosts.
//
// A host is known through its record, through the instances that name it, or through both.
// Registrars, and agents that may not write their record, have only instances. An [Index] caches
// the decoded records of a member, and a [Source] derives the hosts that one caller may see.
package hosts

import (
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consulnode"
)

// InstancePrefix is the prefix of the keys of all instances.
const InstancePrefix = keyspace.Instances

// Unknown is the state of a host about which neither a record nor an instance says anything. Its
// record is malformed, or the catalog retains its instances from before a restore.
const Unknown hostrecord.State = "unknown"

// A Host is the current state of one host.
type Host struct {
	Name  string
	State hostrecord.State
	// Silent is set if the host is up only in that its lease has not expired: the cluster no longer
	// hears it, and has marked its instances as suspect.
	Silent bool
	// Record is nil if the host has no record, or one that is unreadable, malformed or outdated. It
	// is outdated if it says that the host is gone while the host's instances show otherwise.
	Record *hostrecord.Host
	Rev    int64 // the mod revision of the stored record, or 0
	Err    error // why the stored record cannot be decoded
	// Lease is the lease that State was derived from, or 0.
	Lease int64
	// Revoked is when the host's identity was revoked. It is zero if the caller may not know that.
	Revoked time.Time
	// Instances includes the workers. It must not be modified.
	Instances []*catalog.InstanceView
	// ExternalAddr is the address of a node that was registered through Consul's catalog API, and is
	// otherwise empty. Such a node has no agent, and counts as up.
	ExternalAddr string
}

// A Source holds the inputs from which hosts are derived.
type Source struct {
	Records  []*Entry[hostrecord.Host] // sorted by name
	Registry *catalog.Snapshot         // nil if the registry is not loaded
	// Lease reports whether a lease exists, and whether it is suspect.
	Lease func(id int64) (exists, suspect bool)
	// Readable reports whether the caller may read a key range. If it is nil, all keys are readable.
	Readable func(interval.Range) bool
	// Identity looks up an enrolled identity by its user name. It is nil unless the caller is root.
	Identity func(user string) *enroll.Identity
}

// Source returns the Source for a member's view. Both registry and readable may be nil.
func (x *Index) Source(v *machine.View, registry *catalog.Snapshot, readable func(interval.Range) bool) Source {
	return Source{Records: x.Hosts(v), Registry: registry, Readable: readable, Lease: LeasesIn(v)}
}

// LeasesIn returns the value of Source.Lease for a member's view.
func LeasesIn(v *machine.View) func(id int64) (exists, suspect bool) {
	return func(id int64) (exists, suspect bool) {
		l, exists := v.Leases.Lookup(id)
		return exists, l.Suspect != 0
	}
}

// List returns the hosts that the caller may see, sorted by name.
func (s Source) List() []Host {
	names := s.registeredNodes()
	for _, e := range s.Records {
		names = append(names, e.Name)
	}
	slices.Sort(names)
	names = slices.Compact(names)
	list, access := make([]Host, 0, len(names)), s.access()
	for _, name := range names {
		if h, ok := s.derive(name, access); ok {
			list = append(list, h)
		}
	}
	return list
}

// Get returns one host, and reports whether it exists and the caller may see it.
func (s Source) Get(name string) (Host, bool) { return s.derive(name, s.access()) }

// registeredNodes returns the names of the nodes that have instances or workers or are external,
// with duplicates.
func (s Source) registeredNodes() []string {
	if s.Registry == nil {
		return nil
	}
	names := s.Registry.Nodes()
	for name, h := range s.Registry.Hosts() {
		if consulnode.Details(h).External {
			names = append(names, name)
		}
	}
	for svc := range s.Registry.Services("") {
		for _, w := range svc.Workers {
			if w.Instance.Node != "" {
				names = append(names, w.Instance.Node)
			}
		}
	}
	return names
}

func (s Source) derive(name string, a *access) (Host, bool) {
	h := Host{Name: name, Instances: s.instances(name, a)}
	if e := Find(s.Records, name); e != nil && a.mayReadRecord(name) {
		h.Rev, h.Err = e.Rev, e.Err
		if e.Err == nil {
			h.Record = &e.Record
		}
	}
	switch h.ExternalAddr = s.externalAddr(name); {
	case h.ExternalAddr != "":
		h.State, h.Record = hostrecord.Up, nil // a record is from an earlier host with this name
	case h.Record != nil:
		h.State, h.Lease = h.Record.State(s.Lease(h.Record.Lease)), h.Record.Lease
		if h.State == hostrecord.Up || h.State == hostrecord.Suspect {
			break
		}
		if state, lease := s.liveness(&h); lease != 0 && lease != h.Record.Lease {
			h.State, h.Lease, h.Record = state, lease, nil
		}
	case len(h.Instances) > 0:
		h.State, h.Lease = s.liveness(&h)
	case h.Err != nil:
		h.State = Unknown
	default:
		return Host{}, false
	}
	h.Revoked, h.Silent = s.revokedAt(&h), s.isSilent(&h)
	return h, true
}

// isSilent reports whether h is up and the leases that show this are all marked as suspect. Like
// the state of a lease, the result does not depend on which instances the caller may read.
func (s Source) isSilent(h *Host) bool {
	if h.State != hostrecord.Up || h.Lease == 0 {
		return false
	}

	silent := false
	for _, v := range s.instances(h.Name, &access{allInstances: true}) {
		if v.Lease == 0 || (h.Record != nil && v.Lease != h.Lease) {
			continue
		}
		if !v.Suspect {
			return false
		}
		silent = true
	}
	return silent
}

func (s Source) externalAddr(name string) string {
	if s.Registry == nil {
		return ""
	}
	h, _ := s.Registry.Host(name)
	if !consulnode.Details(h).External || s.Readable != nil && !s.Readable(interval.Point([]byte(hostrecord.AddressKey(name)))) {
		return ""
	}
	return h.Addr
}

// liveness returns the state that the leases of h's instances imply, and the lease that
// decided it. A host is suspect if all of those leases are. The lease is 0 if none exists.
func (s Source) liveness(h *Host) (state hostrecord.State, lease int64) {
	state = Unknown
	for _, v := range h.Instances {
		if !h.Record.ShowsRunning(h.Name, v.Instance.Owner) {
			continue
		}
		switch exists, suspect := s.Lease(v.Lease); {
		case suspect:
			state, lease = hostrecord.Suspect, v.Lease
		case exists:
			return hostrecord.Up, v.Lease
		case v.Lease == 0 && state == Unknown: // a permanent registration counts as running
			state = hostrecord.Up
		}
	}
	return state, lease
}

func (s Source) instances(node string, a *access) []*catalog.InstanceView {
	if s.Registry == nil || node == "" {
		return nil
	}
	all := s.Registry.Node(node)
	if workers := s.Registry.NodeWorkers(node); len(workers) > 0 {
		all = slices.Concat(all, workers)
	}
	if a.allInstances {
		return all
	}
	return slices.DeleteFunc(slices.Clone(all), func(v *catalog.InstanceView) bool { return !a.mayReadService(v.Instance.NS, v.Instance.Svc) })
}

// Services returns the sorted names of the services that h has instances of or that its record
// lists.
func (h *Host) Services() []string {
	names := []string{}
	if h.Record != nil {
		names = append(names, h.Record.Services...)
	}
	for _, v := range h.Instances {
		names = append(names, hostrecord.ServiceName(v.Instance.NS, v.Instance.Svc))
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Address returns the address in h's record or, without one, the address of its first instance.
func (h *Host) Address() string {
	if h.ExternalAddr != "" {
		return h.ExternalAddr
	}
	if h.Record != nil && h.Record.Addr != "" {
		return h.Record.Addr
	}
	for _, v := range h.Instances {
		if in := &v.Instance; len(in.Endpoints) > 0 {
			return in.Endpoints[0].Addr
		} else if in.Addr != "" {
			return in.Addr
		}
	}
	return ""
}

// Matches reports whether h's name, address, release or one of its services contains text, which
// must be in lower case.
func (h *Host) Matches(text string) bool {
	has := func(s string) bool { return strings.Contains(strings.ToLower(s), text) }
	if has(h.Name) || has(h.Address()) || h.Record != nil && (has(h.Record.Release) || slices.ContainsFunc(h.Record.Services, has)) {
		return true
	}
	return slices.ContainsFunc(h.Instances, func(v *catalog.InstanceView) bool {
		return has(hostrecord.ServiceName(v.Instance.NS, v.Instance.Svc)) || has(v.Instance.OriginalName)
	})
}

// An access answers permission checks for one call of List or Get. It checks whole prefixes first,
// so that most callers need no check for each key.
type access struct {
	readable                 func(interval.Range) bool
	allRecords, allInstances bool
	services                 map[catalog.ServiceName]bool
}

func (s Source) access() *access {
	all := func(prefix string) bool { return s.Readable == nil || s.Readable(interval.Prefix([]byte(prefix))) }
	return &access{s.Readable, all(hostrecord.HostPrefix), all(InstancePrefix), map[catalog.ServiceName]bool{}}
}

func (a *access) mayReadRecord(node string) bool {
	return a.allRecords || a.readable(interval.Point([]byte(hostrecord.HostKey(node))))
}

// mayReadService reports whether the caller may read all instances of a service.
func (a *access) mayReadService(ns, svc string) bool {
	name := catalog.ServiceName{NS: ns, Name: svc}
	may, known := a.services[name]
	if !known {
		may = a.readable(interval.Prefix([]byte(registry.Ref{NS: ns, Svc: svc}.InstanceKey())))
		a.services[name] = may
	}
	return may
}
