package consul

import (
	"sync"

	"github.com/musterhq/muster/internal/historyid"
)

// numbering maps revisions to Consul's indexes.
//
// Consul's clients send nothing but an index, and many ignore a result whose index they already
// hold. A new history can repeat revision numbers, so its revisions are offset past every index of
// the old one. The offset is 0 until that happens, and it lasts until the process ends.
type numbering struct {
	mu      sync.Mutex // guards the fields below
	history historyid.ID
	offset  int64
	highest int64 // no client holds a higher index
}

// observe records that the store has reached a revision of a history, and returns the offset to
// add to that history's revisions.
func (n *numbering) observe(history string, rev int64) (offset int64) {
	id, _ := historyid.Parse(history) // an invalid ID counts as unknown
	n.mu.Lock()
	defer n.mu.Unlock()
	// A restore normally continues above the old revisions, and its older keys keep their indexes.
	if n.history.Conflicts(id) && (id.Lineage != n.history.Lineage || rev+n.offset <= n.highest) {
		n.offset = n.highest
	}
	if id.Known() {
		n.history = id
	}
	n.highest = max(n.highest, rev+n.offset)
	return n.offset
}

// reserve records an index that is higher than its revision.
func (n *numbering) reserve(index int64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.highest = max(n.highest, index)
}

// current returns the offset, and whether it is valid for a history.
func (n *numbering) current(history string) (offset int64, valid bool) {
	id, _ := historyid.Parse(history) // an invalid ID counts as unknown
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.offset, !n.history.Conflicts(id)
}
