package consul

import (
	"sync"

	"github.com/musterhq/muster/internal/identity/historyid"
)

// numbering maps revisions to Consul's indexes.
//
// Consul's clients send only an index, and many ignore a result whose index they have already seen.
// A restored or replaced cluster can repeat revision numbers. In that case an offset is added to
// its revisions, so that the new indexes exceed all earlier ones. The offset starts at 0 and is not
// saved across restarts.
type numbering struct {
	mu      sync.Mutex // guards the fields below
	history historyid.ID
	offset  int64
	highest int64 // the highest index that any client may have seen
}

// observe records that the store has reached rev under the given history ID. It returns the offset
// to add to revisions with that history ID.
func (n *numbering) observe(history string, rev int64) (offset int64) {
	id, _ := historyid.Parse(history) // an invalid ID counts as unknown
	n.mu.Lock()
	defer n.mu.Unlock()
	// A restored cluster's revisions normally continue above those of the old cluster. It then
	// needs no new offset, and its older keys keep their indexes.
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

// latest returns the highest index that any client may have seen.
func (n *numbering) latest() int64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.highest
}

// current returns the offset, and reports whether it is valid for the given history ID.
func (n *numbering) current(history string) (offset int64, valid bool) {
	id, _ := historyid.Parse(history) // an invalid ID counts as unknown
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.offset, !n.history.Conflicts(id)
}
