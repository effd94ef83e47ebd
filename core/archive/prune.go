package archive

import (
	"slices"
	"sort"
	"time"
)

// A Pruning lists the steps that remove expired objects. If they are executed in order, they may be
// interrupted anywhere, and the next pruning completes them.
type Pruning struct {
	Markers []Pruned // to be written first
	Delete  []Object
}

// Prune returns the steps that remove what is not needed to restore the moments since cutoff.
//
// The argument current names the caller's timeline. Timelines of other histories are left alone.
// Only whole chains are removed, and never a timeline's newest chain or its newest verified chain:
// a timeline that seems to have ended may be that of an idle copy of the cluster. Only a timeline
// without a base is removed completely.
func (c *Catalog) Prune(current string, cutoff time.Time) Pruning {
	return c.prune(current, cutoff, func(b Base) bool { return time.Unix(0, b.Time).Before(cutoff) })
}

// prune is like Prune. The function isOld reports whether a base was taken before cutoff.
func (c *Catalog) prune(current string, cutoff time.Time, isOld func(Base) bool) Pruning {
	_, history, ok := ParseTimelineName(current)
	if !ok {
		return Pruning{}
	}
	ours := func(timeline string) bool {
		_, h, _ := ParseTimelineName(timeline)
		return h == history
	}

	var p Pruning
	var markers []Object
	proofs := map[string]Verification{}
	removed := map[string]bool{} // the timelines of which nothing remains
	for _, t := range c.Timelines {
		if t.History != history {
			continue
		}
		verified, proof := t.newestVerifiedBase(c.Verifications)
		proofs[t.Name] = proof
		ended := t.Name != current && len(t.Bases) == 0 && t.Start.Before(cutoff) && time.Unix(0, t.end().Time).Before(cutoff)
		ranges := t.expiredRanges(isOld, ended, verified)
		for _, r := range ranges {
			objects := t.objectsIn(r, ended)
			p.Delete = append(p.Delete, objects...)
			gone := r.First == 0 && ended && r.Last >= t.end().Index
			removed[t.Name] = removed[t.Name] || gone
			// Evidence of a lost object expires like the object would have.
			needed := len(objects) > 0 || slices.ContainsFunc(t.Missing, func(m Missing) bool { return r.First <= m.First && m.First <= r.Last })
			if !needed && !gone {
				continue
			}
			if needed && !slices.Contains(t.Pruned, r) {
				p.Markers = append(p.Markers, r)
			}
			for _, old := range t.Pruned {
				if old != r && (gone || r.First <= old.First && old.Last <= r.Last) {
					markers = append(markers, Object{Name: old.Name()})
				}
			}
			if gone && (needed || slices.Contains(t.Pruned, r)) {
				markers = append(markers, Object{Name: r.Name()})
			}
		}
	}

	// The last results stay, however old, because they are the status of their timelines. Those of
	// a removed timeline go with it, or it would seem to have vanished.
	lastOK, _ := c.LastVerification(true)
	last := LastResults(c.Verifications)
	for _, v := range c.Verifications {
		isStatus := v == lastOK || v == last[v.Timeline] && (c.Timeline(v.Timeline) != nil || slices.Contains(c.Vanished, Missing{Timeline: v.Timeline, Whole: true}))
		if removed[v.Timeline] || ours(v.Timeline) && v.Time.Before(cutoff) && v != proofs[v.Timeline] && !isStatus {
			p.Delete = append(p.Delete, Object{Name: v.Name()})
		}
	}
	p.Delete = append(p.Delete, markers...)
	return p
}

// newestVerifiedBase returns the base of the newest chain that was verified, and the verification.
func (t *Timeline) newestVerifiedBase(list []Verification) (base Base, proof Verification) {
	for _, v := range list {
		if !v.OK || v.Timeline != t.Name {
			continue
		}
		// A verification may span several chains.
		i, _ := t.findBase(max(v.LastIndex, v.BaseIndex+1))
		if i > 0 && t.Bases[i-1].Index >= v.BaseIndex && t.Bases[i-1].Index >= base.Index {
			base, proof = t.Bases[i-1], v
		}
	}
	return base, proof
}

// expiredRanges returns the maximal ranges of chains that may be removed. A chain has expired if
// the base that follows it is old. The last chain expires only if ended is true.
func (t *Timeline) expiredRanges(isOld func(Base) bool, ended bool, keep Base) []Pruned {
	// Besides bases, the start of the log and of each pruned range delimit chains. Otherwise a kept
	// chain would adopt the segments that an interrupted prune left behind it.
	starts := []uint64{0}
	for _, b := range t.Bases {
		starts = append(starts, b.Index)
	}
	last := t.end().Index
	for _, p := range t.Pruned {
		starts, last = append(starts, p.First), max(last, p.Last)
	}
	slices.Sort(starts)
	starts = slices.Compact(starts)

	var ranges []Pruned
	for i, start := range starts {
		expired := ended
		if next := sort.Search(len(t.Bases), func(j int) bool { return t.Bases[j].Index > start }); next < len(t.Bases) {
			expired = isOld(t.Bases[next])
		}
		if !expired || keep.Timeline == t.Name && keep.Index == start {
			continue
		}
		r := Pruned{t.Name, start, last}
		if i+1 < len(starts) {
			r.Last = starts[i+1] - 1
		}
		if n := len(ranges); n > 0 && ranges[n-1].Last+1 == start {
			ranges[n-1].Last = r.Last
		} else {
			ranges = append(ranges, r)
		}
	}
	return ranges
}

// objectsIn returns the objects that only the range r needs. The bases come first, so that a
// partly removed chain is not offered for restores. The tip stays unless the timeline has ended.
func (t *Timeline) objectsIn(r Pruned, ended bool) []Object {
	var objects []Object
	for _, b := range t.Bases {
		if r.First <= b.Index && b.Index <= r.Last {
			objects = append(objects, Object{b.Name(), b.Size})
		}
	}
	for _, s := range t.Segments {
		if r.First < s.First && s.Last <= r.Last && (ended || s != t.tip) {
			objects = append(objects, Object{s.Name(), s.Size})
		}
	}
	return objects
}
