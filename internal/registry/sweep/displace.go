package sweep

import (
	"cmp"
	"slices"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
)

// A silent instance whose peers lack some of its tags, or its zone, stays for the lookups that need
// it. The rule of takeovers.go is applied to each set of labels that it shares with confirmed
// instances, and it leaves every lookup that names no more than a replaced set. For an instance
// with the tags primary and a:
//
//	confirmed               it leaves              it stays in
//	replica                 no tag                 primary, a, primary+a
//	primary+b               no tag, primary        a, primary+a
//	primary+b, replica+a    no tag, primary, a     primary+a
//
// This begins once it is replaced in the lookup without labels, or in that of a tag. Otherwise a
// single survivor could push out the instances of its zone, although the service as a whole needs
// them.

// maxLabelSets bounds the sets of labels that are examined for an instance, and its replacements.
const maxLabelSets = 32

// displace adds to r the lookups that its instance must leave, and reports whether there are new
// ones. It does not modify what r points to.
func (t *takeovers) displace(r *kept.Record, suspected time.Time, scope peerScope) (changed bool) {
	in := &r.Instance
	service := t.registry.Service(in.NS, in.Svc)
	if service == nil {
		return false
	}
	ports := labelsOf(kept.Bare(*in))
	if !r.Displaced && t.isReplaced(in, ports, suspected, scope) {
		r.Displaced, changed = true, true
	}

	var replaced [][]label
	for _, labels := range t.sharedLabels(service, in, ports) {
		if !hasLeft(r, labels) && t.isReplaced(in, labels, suspected, scope) {
			replaced = append(replaced, labels)
		}
	}
	isOneTag := func(labels []label) bool { return len(labels) == len(ports)+1 && labels[0].tag != "" }
	if !r.HasLeftLookups() && !slices.ContainsFunc(replaced, isOneTag) {
		return false
	}

	for _, labels := range replaced {
		by := t.successorsOf(service, in, labels, scope).instances
		if len(by) > 0 && len(r.Replacements) < maxLabelSets && !hasLeft(r, labels) {
			r.Replacements, changed = append(slices.Clip(r.Replacements), replacementFor(in, by[0], labels)), true
		}
	}
	return changed
}

// replacementFor describes in as the replacement of old in the lookup of the labels. It omits the
// other labels that they share, because in alone may be too weak for those lookups.
func replacementFor(old, in *registry.Instance, labels []label) kept.Replacement {
	r := kept.NewReplacement(old, in)
	r.Tags = slices.DeleteFunc(r.Tags, func(tag string) bool {
		return slices.Contains(old.Tags, tag) && !slices.Contains(labels, label{tag: tag})
	})
	if r.Zone == old.Locality.Zone && !slices.Contains(labels, label{zone: r.Zone}) {
		r.Zone = ""
	}
	return r
}

// hasLeft reports whether readers omit a kept instance from the lookup of the labels.
func hasLeft(r *kept.Record, labels []label) bool {
	if hasLabels(kept.Bare(r.Instance), labels) {
		return r.Displaced
	}
	return slices.ContainsFunc(r.Replacements, func(by kept.Replacement) bool {
		return hasLabels(by.InPlaceOf(r.Instance), labels)
	})
}

// sharedLabels returns the lookups in which confirmed instances may replace in, the most specific
// first: the labels that it shares with one or several of them, and each shared tag alone. Each
// includes ports, the labels of its port names.
func (t *takeovers) sharedLabels(service *catalog.ServiceView, in *registry.Instance, ports []label) [][]label {
	own := labelsOf(in)
	query := peerQuery{service: service, labels: keyOf(own)}
	sets, known := t.shared[query]
	if known || len(own) == len(ports) {
		return sets
	}

	add := func(labels []label) {
		isSame := func(other []label) bool { return slices.Equal(labels, other) }
		if len(labels) > len(ports) && !slices.ContainsFunc(sets, isSame) {
			sets = append(sets, labels)
		}
	}
	addShared := func(labels []label, peer *registry.Instance) {
		if len(sets) < maxLabelSets {
			add(slices.DeleteFunc(slices.Clone(labels), func(l label) bool { return !hasLabels(peer, []label{l}) }))
		}
	}
	confirmed := t.peersOf(service, in.PriorityOrDefault(), ports, allPeers).instances
	for _, peer := range confirmed {
		addShared(own, peer)
		for _, labels := range sets {
			addShared(labels, peer)
		}
	}
	for _, tag := range in.Tags {
		hasTag := func(peer *registry.Instance) bool { return slices.Contains(peer.Tags, tag) }
		if slices.ContainsFunc(confirmed, hasTag) {
			add(append([]label{{tag: tag}}, ports...))
		}
	}

	slices.SortStableFunc(sets, func(a, b []label) int { return cmp.Compare(len(b), len(a)) })
	t.shared[query] = sets
	return sets
}
