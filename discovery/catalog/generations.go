package catalog

import (
	"cmp"
	"math"
	"slices"

	"github.com/musterhq/muster/discovery"
)

// This file tells the instances that have been replaced from those that are missing.

// generationGap is how much later than all silent instances another must have started to count as
// their replacement, in milliseconds.
const generationGap = 30_000

// A generation describes a set of silent instances.
type generation struct {
	lastStart int64 // 0 if earlier releases registered all of them
	lastCame  int64
}

func (g *generation) add(i *InstanceView) {
	g.lastStart, g.lastCame = max(g.lastStart, i.Instance.StartUnixMS), max(g.lastCame, i.contact.registered)
}

// precedes reports whether i belongs to a later generation.
func (g *generation) precedes(i *InstanceView) bool {
	return i.contact.registered >= g.lastCame && i.Instance.StartUnixMS-g.lastStart > generationGap
}

// lastContact returns the revision up to which the instance was in contact.
func (v *InstanceView) lastContact() int64 {
	if !v.unconfirmed() {
		return math.MaxInt64
	}
	return max(v.contact.registered, cmp.Or(v.contact.suspected, math.MaxInt64-1))
}

// recentSize returns the largest number of the instances that were in contact at the same time. An
// instance that was registered after another fell silent thus replaces that one. So does an instance
// of a later generation, because deployments often start the new instances first.
func recentSize(instances []*InstanceView) (size int) {
	var came, went []int64
	var silent generation
	for _, i := range instances {
		if i.unconfirmed() {
			went = append(went, i.lastContact())
			silent.add(i)
		}
	}
	for _, i := range instances {
		if silent.precedes(i) {
			came = append(came, math.MaxInt64)
		} else {
			came = append(came, i.contact.registered)
		}
	}
	slices.Sort(came)
	slices.Sort(went)
	for k, rev := range came {
		gone, _ := slices.BinarySearch(went, rev)
		size = max(size, k+1-gone)
	}
	return size
}

// retired returns the matching instances that count as removed, because their leases have expired
// and a later generation has taken over. They must not return when a part of that generation fails
// or is drained.
func (s *ServiceView) retired(match func(*InstanceView) bool) map[*InstanceView]bool {
	if !slices.ContainsFunc(s.Instances, (*InstanceView).overdue) {
		return nil
	}
	byPriority, usable := map[uint32][]*InstanceView{}, tiers{}
	for _, i := range s.Instances {
		critical := i.Status == discovery.StatusCritical
		resting := !i.Suspect && (i.Status == discovery.StatusDraining || i.Status == discovery.StatusMaintenance)
		p := i.Instance.PriorityOrDefault()
		if match(i) && (i.Status.Serving() || critical || resting) {
			byPriority[p] = append(byPriority[p], i)
			usable[p] = usable[p] || !i.unconfirmed() && (i.Status.Serving() || critical && s.Policy.ProtectThreshold > 0)
		}
	}
	retired := map[*InstanceView]bool{}
	for p, instances := range byPriority {
		if usable[p] {
			for _, i := range outlived(instances) {
				retired[i] = true
			}
		}
	}
	return retired
}

// outlived returns the largest set of expired instances that all the others have replaced and
// outlived, and that is at most twice as large as the number still in contact. It sorts its
// argument, in which at least one instance must be in contact.
func outlived(all []*InstanceView) (set []*InstanceView) {
	slices.SortFunc(all, func(a, b *InstanceView) int { return cmp.Compare(a.lastContact(), b.lastContact()) })
	silent := slices.IndexFunc(all, func(i *InstanceView) bool { return !i.unconfirmed() })
	var old generation
	for k, last := range all[:min(silent, 2*(len(all)-silent))] {
		if !last.overdue() {
			break
		}
		old.add(last)
		isPeer := func(i *InstanceView) bool {
			return i.lastContact() == last.lastContact() || i.contact.registered <= last.lastContact() && !old.precedes(i)
		}
		if !slices.ContainsFunc(all[k+1:], isPeer) {
			set = all[:k+1]
		}
	}
	return set
}
