package problem

import (
	"slices"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

// failoverTarget returns the other data centre from which the caller's lookups of a service are
// answered, or "". The service may be nil.
func (e *evaluation) failoverTarget(v *catalog.ServiceView) string {
	if v == nil || len(v.Policy.Failover) == 0 {
		return ""
	}
	permitted := map[string]bool{"": true}
	for _, dc := range v.Policy.Failover {
		permitted[dc] = e.mayReadReplica(dc, v)
	}
	return e.Registry.Route(v.NS, v.Name, func(i *catalog.InstanceView) bool { return permitted[i.Instance.DC] }).Whole.DC
}

func (e *evaluation) mayReadReplica(dc string, v *catalog.ServiceView) bool {
	return e.wholeRegistry || e.mayReadPrefix(linkstate.Key(dc, registry.Ref{NS: v.NS, Svc: v.Name}.InstanceKey()))
}

// failoverList returns the other data centres in a service's failover list, or nil if the caller
// may not read the policy. The service may be nil.
func (e *evaluation) failoverList(v *catalog.ServiceView) []string {
	if v == nil || len(v.Policy.Failover) == 0 || !e.mayReadKey(registry.ServiceKey(v.NS, v.Name)) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(v.Policy.Failover), func(dc string) bool { return dc == e.Registry.DC() })
}

// failoverHidden reports whether a service can fail over to a data centre whose replica the caller
// may not read. The service may be nil.
func (e *evaluation) failoverHidden(v *catalog.ServiceView) bool {
	return slices.ContainsFunc(e.failoverList(v), func(dc string) bool { return !e.mayReadReplica(dc, v) })
}

// outage returns the phrase for a service that has no healthy local instance. It adds a caveat if
// the caller cannot tell whether the service has failed over. The service may be nil.
func (e *evaluation) outage(v *catalog.ServiceView, kind string, args ...any) phrase.Phrase {
	if e.failoverHidden(v) {
		kind, args = kind+"_failover_hidden", append(args, "prefix", linkstate.Prefix)
	}
	return phrase.New(kind, args...)
}

// failoverExhausted reports whether the caller can see that a service without a failover target has
// a failover list, and that no replica which could still supply a target is being loaded.
func (e *evaluation) failoverExhausted(v *catalog.ServiceView) bool {
	return len(e.failoverList(v)) > 0 && !e.failoverHidden(v) &&
		e.Registry.Route(v.NS, v.Name, func(*catalog.InstanceView) bool { return true }).Err == nil
}

// describeExhausted describes a service that has neither a local instance nor a failover target.
func (e *evaluation) describeExhausted(name string, v *catalog.ServiceView) Problem {
	var dcs, unheard []string
	for _, dc := range e.failoverList(v) {
		dcs = append(dcs, quote(dc))
		if link, ok := e.Registry.Link(dc); (!ok || link.Stale) && e.mayReadKey(linkstate.CursorKey(dc)) {
			unheard = append(unheard, quote(dc))
		}
	}
	p := Problem{
		Service: name, Problem: phrase.New("problem.service_down_everywhere", "service", name),
		Cause: phrase.New("cause.failover_empty", "dcs", dcs), Remedy: phrase.New("remedy.failover_empty", "service", name),
	}
	if len(unheard) > 0 {
		p.Cause = phrase.New("cause.failover_unheard", "dcs", dcs, "unheard", unheard)
	}
	return p
}
