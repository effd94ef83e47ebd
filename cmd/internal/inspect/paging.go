package inspect

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/interval"
)

// A nameSource finds the names of a list of locks, queues or topics, in the state of one reader.
type nameSource struct {
	kind string // identifies the route and its filters
	// all returns the names, in any order.
	all func() []string
	// has reports whether all would return the name.
	has func(name string) bool
	// affectedBy returns the names that a change of rec can add or remove.
	affectedBy func(rec mvcc.Record) []string
}

// maxListings is the number of unfinished listings that a pager remembers.
const maxListings = 16

// A pager divides lists of names into pages. Every page counts the whole list, so finding the names
// for each one would take quadratic time. Only the first page does; the others update its result
// with the writes since.
type pager struct {
	mu       sync.Mutex
	listings []listing // the most recent is last
}

// A listing holds the names that a list had at a revision. It is immutable.
type listing struct {
	id    listingID
	rev   int64
	names []string // sorted
}

// A listingID is equal for the requests that see the same names.
type listingID struct{ kind, prefix, readable string }

// page returns one page of names. It includes and counts only names for which the caller may read
// all keys.
func (p *pager) page(r *reader, q *query, src nameSource, limit int) (page []string, count int, next []byte) {
	below, from := q.Get("prefix"), q.Get("from")
	visible := func(name string) bool { return strings.HasPrefix(name, below) && r.readable(prefix(name+"/")) }
	id := listingID{src.kind, below, describeRanges(r.permit.Readable(prefix("")))}

	var names []string
	var known bool
	if earlier, ok := p.recall(id); ok && from != "" {
		names, known = earlier.update(r, src, visible)
	}
	if !known {
		names = slices.DeleteFunc(src.all(), func(name string) bool { return !visible(name) })
		slices.Sort(names)
	}

	first, _ := slices.BinarySearch(names, from)
	if page = names[first:]; len(page) > limit {
		page, next = page[:limit], []byte(page[limit])
	}
	// The source may have stopped early for a request that has ended.
	if next != nil && r.ctxErr() == nil {
		p.remember(listing{id, r.Rev, names})
	}
	return page, len(names), next
}

func describeRanges(ranges []interval.Range) string {
	var b []byte
	for _, keys := range ranges {
		end, bounded := keys.End()
		b = fmt.Appendf(b, "%q%q%t", keys.Begin(), end, bounded)
	}
	return string(b)
}

func (p *pager) recall(id listingID) (listing, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, l := range p.listings {
		if l.id == id {
			return l, true
		}
	}
	return listing{}, false
}

func (p *pager) remember(l listing) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.listings = slices.DeleteFunc(p.listings, func(old listing) bool { return old.id == l.id })
	if len(p.listings) == maxListings {
		p.listings = slices.Delete(p.listings, 0, 1)
	}
	p.listings = append(p.listings, l)
}

// update returns the names at the revision of r. It fails if the writes since l are compacted, or
// so many that finding all names again is cheaper.
func (l listing) update(r *reader, src nameSource, visible func(string) bool) (names []string, ok bool) {
	if l.rev > r.Rev {
		return nil, false
	}

	affected, room := map[string]bool{}, len(l.names)
	err := r.view.KV.Events(l.rev+1, r.Rev, func(e mvcc.Event) bool {
		for _, rec := range []mvcc.Record{e.KV, e.Prev} {
			if rec != nil {
				for _, name := range src.affectedBy(rec) {
					affected[name] = true
				}
			}
		}
		room--
		return room >= 0
	})
	if err != nil || room < 0 || l.rev < r.view.KV.CompactRev() {
		return nil, false
	}

	rest := l.names
	for _, name := range slices.Sorted(maps.Keys(affected)) {
		i, had := slices.BinarySearch(rest, name)
		switch has := visible(name) && src.has(name); {
		case has && !had:
			names, rest = append(append(names, rest[:i]...), name), rest[i:]
		case had && !has:
			names, rest = append(names, rest[:i]...), rest[i+1:]
		}
	}
	if len(names) == 0 {
		return rest, true
	}
	return append(names, rest...), true
}
