package explain

import (
	"cmp"
	"iter"
	"slices"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/interval"
)

// change is one write or deletion of a key.
type change struct {
	now mvcc.Record // the key's new version; a tombstone if the key was deleted
	old mvcc.Record // nil if the key did not exist or its previous version is compacted
}

func (c change) rev() int64    { return c.now.ModRevision() }
func (c change) key() string   { return string(c.now.Key()) }
func (c change) deleted() bool { return c.now.Version() == 0 }

// A window collects the most recent changes to a set of keys.
//
// Invariant: it holds every change to those keys at revisions above floor, except ignored ones.
type window struct {
	changes []change // oldest first after a call to trim
	size    int      // maximum number of revisions
	floor   int64
	cut     bool // whether old changes were dropped to fit the window's size limit
	trimmed int  // len(changes) after the last trim
	// ignore, if set, selects changes that are left out and do not count against the size.
	ignore func(change) bool
}

// collect adds the changes to the keys in a range, but only for keys that the function "wanted"
// accepts. A nil function accepts all keys.
func (w *window) collect(at *mvcc.Moment, keys interval.Range, wanted func(key string) bool) {
	for _, records := range []iter.Seq[mvcc.Record]{at.Live(keys), at.Deleted(keys)} {
		for r := range records {
			if r.ModRevision() > w.floor && (wanted == nil || wanted(string(r.Key()))) {
				w.collectKey(at, r.Key())
			}
		}
	}
	w.trim()
}

func (w *window) collectKey(at *mvcc.Moment, key []byte) {
	taken := 0
	for r := range at.Versions(key) {
		if taken > 0 && r.Version() != 0 {
			last := len(w.changes) - 1
			w.changes[last].old = r
			if w.ignore != nil && w.ignore(w.changes[last]) {
				w.changes, taken = w.changes[:last], taken-1
			}
		}
		if r.ModRevision() <= w.floor || taken > w.size {
			break
		}
		w.changes = append(w.changes, change{now: r})
		taken++
	}
	if len(w.changes) > 2*(w.trimmed+w.size) {
		w.trim()
	}
}

func (w *window) trim() {
	slices.SortStableFunc(w.changes, func(a, b change) int { return cmp.Compare(a.rev(), b.rev()) })
	if revs := w.revisions(); len(revs) > w.size {
		w.floor, w.cut = revs[len(revs)-w.size-1][0].rev(), true
		w.changes = slices.DeleteFunc(w.changes, func(c change) bool { return c.rev() <= w.floor })
	}
	w.trimmed = len(w.changes)
}

// revisions groups the changes by revision.
func (w *window) revisions() (groups [][]change) {
	first := 0
	for i, c := range w.changes {
		if i+1 == len(w.changes) || w.changes[i+1].rev() != c.rev() {
			groups, first = append(groups, w.changes[first:i+1]), i+1
		}
	}
	return groups
}
