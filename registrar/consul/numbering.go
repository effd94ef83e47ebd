package consul

import (
	"sync"

	"github.com/musterhq/muster/internal/historyid"
)

// numbering maps revisions to Consul's indexes.
//
// Consul's clients send nothing but an index, and many ignore a result whose index they have
// already seen. A restored or replaced cluster can repeat revision numbers, so an offset moves its
// indexes past all earlier ones. The offset is 0 until that happens, and it lasts until the process
// ends.
type numbering struct {
	mu      sync.Mutex // guards the fields below
	history historyid.ID
	offset  int64
	highest int64 // no client holds a higher index
}

// observe records that the store has reached rev under the given history ID. It returns the offset
// to add to revisions with that history ID.
func (n *numbering) observe(history string, rev int64) (offset int64) {
	id, _ := historyid.Parse(history) // an invalid ID counts as unknown
	n.mu.Lock()
	defer n.mu.Unlock()
	// A restored cluster normally continues above the old revisions. It then needs no new offset,
	// and its older keys keep their indexes.
	if n.history.Conflicts(id) && (id.Lineage != n.history.Lineage || rev+n.offset <= n.highest) {
		n.offset = n.highest
	}
	if id.Known() {
		n.history = id
	}
	n.highest = max(n.highest, rev+n.offset)
	return n.offset
}

// reserve records that clients may have seen index, which can be higher than any revision.
func (n *numbering) reserve(index int64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.highest = max(n.highest, index)
}

// current returns the offset, and reports whether it is valid for the given history ID.
func (n *numbering) current(history string) (offset int64, valid bool) {
	id, _ := historyid.Parse(history) // an invalid ID counts as unknown
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.offset, !n.history.Conflicts(id)
}
