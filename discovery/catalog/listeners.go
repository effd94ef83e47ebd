package catalog

import (
	"iter"
	"slices"

	"github.com/musterhq/muster/internal/registry"
)

// Listeners is an immutable list of the instances at one address, sorted by namespace, service and
// ID.
type Listeners struct{ runs [][]registry.Ref }

// maxRun limits the length of a run, which is one chunk of the sorted list. A change copies only
// one run and the list of runs, rather than the possibly thousands of instances on a host.
const maxRun = 64

// All iterates over the instances in order.
func (l Listeners) All() iter.Seq[registry.Ref] {
	return func(yield func(registry.Ref) bool) {
		for _, run := range l.runs {
			for _, ref := range run {
				if !yield(ref) {
					return
				}
			}
		}
	}
}

// Same reports whether l and o are the same version of the list. Both must be results of
// Snapshot.At for the same address. Same compares pointers, not contents.
func (l Listeners) Same(o Listeners) bool {
	return len(l.runs) == len(o.runs) && (len(l.runs) == 0 || &l.runs[0] == &o.runs[0])
}

// find locates ref in l. It returns the index of the chunk in l.runs that contains ref or should
// contain it, and the position within that chunk. l must not be empty.
func (l Listeners) find(ref registry.Ref) (run, at int, found bool) {
	run, _ = slices.BinarySearchFunc(l.runs, ref, func(run []registry.Ref, ref registry.Ref) int {
		return compareRefs(run[len(run)-1], ref)
	})
	run = min(run, len(l.runs)-1)
	at, found = slices.BinarySearchFunc(l.runs[run], ref, compareRefs)
	return run, at, found
}

// The method with returns a copy of l that includes ref.
func (l Listeners) with(ref registry.Ref) Listeners {
	if len(l.runs) == 0 {
		return Listeners{[][]registry.Ref{{ref}}}
	}
	run, at, found := l.find(ref)
	if found {
		return l
	}
	old := l.runs[run]
	more := append(append(append(make([]registry.Ref, 0, len(old)+1), old[:at]...), ref), old[at:]...)
	if len(more) <= maxRun {
		return l.replace(run, run+1, more)
	}
	return l.replace(run, run+1, slices.Clone(more[:maxRun/2]), slices.Clone(more[maxRun/2:]))
}

// without returns a copy of l that excludes ref.
func (l Listeners) without(ref registry.Ref) Listeners {
	if len(l.runs) == 0 {
		return l
	}
	run, at, found := l.find(ref)
	if !found {
		return l
	}
	less := slices.Delete(slices.Clone(l.runs[run]), at, at+1)
	if next := run + 1; next < len(l.runs) && len(less)+len(l.runs[next]) <= maxRun/2 {
		return l.replace(run, next+1, append(less, l.runs[next]...))
	}
	if len(less) == 0 {
		return l.replace(run, run+1)
	}
	return l.replace(run, run+1, less)
}

func (l Listeners) replace(from, to int, runs ...[]registry.Ref) Listeners {
	return Listeners{slices.Concat(l.runs[:from], runs, l.runs[to:])}
}
