package inspect

import (
	"bytes"
	"context"
	"strings"

	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/keyspace"
)

type lastDeletion struct {
	Head
	DeletedRev int64           `json:"deleted_rev,omitempty"`
	By         *explain.Writer `json:"by,omitempty"`
}

// findDeletion returns the latest deletion under a prefix that an undo of the prefix would reverse.
// An undo skips leased keys, and Muster's own keys unless the prefix is among them.
func (a *API) findDeletion(ctx context.Context, q *query) (any, error) {
	r, err := a.read(ctx, q)
	if err != nil {
		return nil, err
	}

	found, folder := lastDeletion{Head: r.Head}, q.Get("prefix")
	skipsOwn := !strings.HasPrefix(folder, keyspace.Root)
	for tomb := range r.permitted(prefix(folder), r.at.Deleted) {
		if tomb.ModRevision() <= found.DeletedRev || (skipsOwn && bytes.HasPrefix(tomb.Key(), []byte(keyspace.Root))) {
			continue
		}
		if last := r.lastValue(tomb.Key()); last != nil && last.Lease() == 0 {
			found.DeletedRev = tomb.ModRevision()
		}
	}

	if found.DeletedRev != 0 {
		found.By = a.readJournals(ctx, r, []int64{found.DeletedRev}).Writer(found.DeletedRev)
	}
	return found, nil
}

// lastValue returns a key's newest version that is no tombstone, or nil if that was compacted.
func (r *reader) lastValue(key []byte) mvcc.Record {
	for rec := range r.at.Versions(key) {
		if rec.Version() != 0 {
			return rec
		}
	}
	return nil
}
