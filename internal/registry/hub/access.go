package hub

import (
	"fmt"
	"slices"

	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

// A Permit holds a caller's permissions.
type Permit interface {
	// Readable returns the parts of r that the caller may read, in order.
	Readable(r interval.Range) []interval.Range
}

// An access lists the parts of the registry that a caller may read. It is immutable.
type access struct {
	far   bool // all replicas of other data centres
	whole bool // the whole local registry
	// The readable parts of the local registry, as a list and as a set.
	ranges []interval.Range
	set    interval.Set
}

func accessOf(p Permit) *access {
	replicas := interval.Prefix([]byte(linkstate.Prefix))
	a := &access{
		far:    interval.Union(p.Readable(replicas)...).Covers(replicas),
		ranges: p.Readable(interval.Prefix([]byte(registry.Prefix))),
	}
	a.set = interval.Union(a.ranges...)
	a.whole = a.reads(registry.Prefix)
	return a
}

func (a *access) reads(prefix string) bool { return a.set.Covers(interval.Prefix([]byte(prefix))) }

func (a *access) nothing() bool { return len(a.ranges) == 0 }

func (a *access) equal(b *access) bool { return a.far == b.far && slices.Equal(a.ranges, b.ranges) }

// shares reports whether a topic, which both callers may follow, has the same records for both.
func (a *access) shares(b *access, t follow.Topic) bool {
	if t.Kind == follow.BaseTopic {
		return a.equal(b)
	}
	return a.far == b.far
}

// check returns an error that names a missing permission, or nil if the caller may follow t.
func (a *access) check(t follow.Topic) error {
	var missing string
	switch {
	case t.DC != "" && !a.far:
		missing = linkstate.Prefix
	case t.Kind == follow.ServiceTopic:
		missing = a.missingFor(t.NS, t.Name)
	case t.Kind != follow.BaseTopic && !a.whole:
		missing = registry.Prefix
	}
	if missing == "" {
		return nil
	}
	return fmt.Errorf("permission denied: following %v needs read permission for %s", t, missing)
}

// missingFor returns a key or prefix that a service depends on and the caller may not read, or "".
// A view without any of them could send traffic to an instance that is down or drained, or
// give a wrong address for its host.
func (a *access) missingFor(ns, name string) string {
	if a.whole {
		return ""
	}
	of := registry.Ref{NS: ns, Svc: name}
	for _, prefix := range []string{
		of.InstanceKey(), of.HealthKey(), of.OverrideKey(),
		registry.NodeOverrideKey(""), registry.SuspectMark, hostrecord.AddressPrefix,
	} {
		if !a.reads(prefix) {
			return prefix
		}
	}
	if key := registry.ServiceKey(ns, name); !a.set.Contains([]byte(key)) {
		return key
	}
	return ""
}

// filter returns r, a record of s, if the caller may see it, and otherwise nil. r may be nil.
func (a *access) filter(s site, r *follow.Record) *follow.Record {
	switch {
	case r == nil || r.DC != "" && !a.far:
		return nil
	case a.whole || r.DC != "":
		return r
	case r.Kind == follow.Namespace:
		instances := interval.Prefix([]byte(keyspace.Instances + r.NS + "/"))
		if len(a.set.Within(instances)) == 0 {
			return nil
		}
	case r.Kind == follow.Alias:
		// A losing claim would appear to hold the alias if the winning one were hidden.
		if holder, _, _ := s.AliasTarget(r.ID); holder.NS != r.NS || holder.Name != r.Svc || a.missingFor(r.NS, r.Svc) != "" {
			return nil
		}
	}
	return r
}
