package inspect

import (
	"bytes"
	"cmp"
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
// An undo skips leased keys, and Muster's own keys unless the prefix is among them. It does reverse
// the deletion of a key that was written again with another value.
func (a *API) findDeletion(ctx context.Context, q *query) (any, error) {
	r, err := a.read(ctx, q)
	if err != nil {
		return nil, err
	}

	// Ever longer spans of the history are searched, the newest first, so that the cost depends on
	// the writes since the deletion. A search by key would look up the past of every live key.
	found := lastDeletion{Head: r.Head}
	for to, span := r.Rev, int64(1); to > r.OldestRev && found.DeletedRev == 0; to, span = to-span, 2*span {
		found.DeletedRev, err = r.lastUndoableDeletion(q.Get("prefix"), max(to-span, r.OldestRev)+1, to)
		if err != nil {
			return nil, err
		}
	}

	if found.DeletedRev != 0 {
		found.By = a.readJournals(ctx, r, []int64{found.DeletedRev}).Writer(found.DeletedRev)
	}
	return found, nil
}

// lastUndoableDeletion returns the latest revision in [from, to] with such a deletion, or 0.
func (r *reader) lastUndoableDeletion(folder string, from, to int64) (rev int64, err error) {
	skipsOwn := !strings.HasPrefix(folder, keyspace.Root)
	undoable := func(last mvcc.Record) bool {
		key := last.Key()
		if last.Lease() != 0 || !bytes.HasPrefix(key, []byte(folder)) || r.permit.Read(key, nil) != nil {
			return false
		}
		if skipsOwn && bytes.HasPrefix(key, []byte(keyspace.Root)) {
			return false
		}

		now := r.at.Get(key)
		return now == nil || (now.Lease() == 0 && !bytes.Equal(now.Value(), last.Value()))
	}

	err = r.view.KV.Events(from, to, func(ev mvcc.Event) bool {
		if ev.Delete && ev.Rev > rev && ev.Prev != nil && undoable(ev.Prev) {
			rev = ev.Rev
		}
		return r.ctxErr() == nil
	})
	return rev, cmp.Or(err, r.ctxErr())
}
