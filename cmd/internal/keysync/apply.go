package keysync

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/sdk"
)

// A Result says how much of a plan was applied.
type Result struct {
	Counts
	// Remaining is the number of changes that were not made, or are not known to have been made.
	Remaining int `json:"remaining"`
	// Unknown is how many of the remaining changes were sent without a response, and so may have
	// been made.
	Unknown int `json:"unknown"`
	// Before is a revision before the first write. It is 0 if certainly nothing was written.
	Before int64 `json:"reverse_revision"`
	// Last is the revision of the last write, or 0 if that is unknown. Undoing the span from Before
	// to Last reverses the changes; see [Cluster.PlanUndoSpan].
	Last int64 `json:"reverse_until"`

	transactions int // that were applied
}

// A ConflictError reports that a key changed after it was compared. That change was kept.
type ConflictError struct{ Key string }

func (e *ConflictError) Error() string {
	return fmt.Sprintf("another client changed %s in the meantime", Display(e.Key))
}

// Apply executes a plan. The result is valid even if the error is not nil. If ctx ends, Apply first
// finishes the current transaction. If progress is not nil, it is called after each transaction
// with the number of changes made so far. Apply sets p.Overtaken.
func (c Cluster) Apply(ctx context.Context, p *Plan, progress func(done int)) (Result, error) {
	r := Result{Remaining: len(p.Changes)}
	if p.Refusal != nil {
		return r, p.Refusal
	}
	for _, batch := range p.batches {
		if ctx.Err() != nil {
			return r, context.Cause(ctx)
		}
		w := &write{Cluster: c, changes: batch, since: p.Revision}
		if first := batch[0]; first.after != nil {
			first.guard = cmp.Or(first.after.revision, -1) // no key matches an unknown revision
			w.since = max(w.since, first.guard)
		}
		err := w.run(ctx, p)
		r.Remaining -= len(batch) - len(w.changes)
		if err != nil {
			if w.lost {
				r.Unknown, r.Last = len(w.changes), 0
			}
			if r.Before == 0 && (w.lost || w.revision != 0) {
				r.Before = p.Revision
			}
			return r, err
		}
		if len(w.changes) == 0 {
			continue
		}
		if r.Before == 0 {
			r.Before = max(p.Revision, w.revision-1)
		}
		r.Last, r.transactions = w.revision, r.transactions+1
		for _, change := range w.changes {
			r.add(change.Action)
			change.made, change.revision = true, w.revision
		}
		r.Remaining -= len(w.changes)
		if progress != nil {
			progress(r.Total())
		}
	}
	return r, nil
}

// A write is one transaction of a plan.
type write struct {
	Cluster
	changes  []*Change
	since    int64 // a revision at which the guards held
	lost     bool  // an attempt had no response, and its outcome is still unknown
	revision int64 // at which the changes were made, if that is known
}

// try makes one attempt. Repeating it is safe, because the first attempt that succeeds invalidates
// the guards.
func (w *write) try(ctx context.Context) error {
	if err := w.grantLeases(ctx); err != nil {
		return err
	}
	if w.changes[0].unguarded {
		return w.tryUnguarded(ctx)
	}
	resp, err := w.txn(ctx, guarded(w.changes...))
	switch {
	case err != nil:
		w.noteFailure(err)
		return err
	case resp.Succeeded:
		w.revision = resp.Header.GetRevision()
		return nil
	}
	return w.resolve(ctx, resp.Header.GetRevision())
}

// noteFailure records whether a request that failed with err may have been executed.
func (w *write) noteFailure(err error) {
	refused := errors.Is(err, sdk.ErrUnavailable) || isStatus(err, rpctypes.ErrGRPCNoLeader) || isStatus(err, rpctypes.ErrGRPCRequestTooManyRequests)
	w.lost = w.lost || isTransient(err) && !refused
}

// resolve is called when the guards did not hold at revision rev. It returns nil if the cause is an
// earlier attempt, and otherwise a ConflictError.
func (w *write) resolve(ctx context.Context, rev int64) error {
	if w.lost {
		// If the history is compacted, only the current values can show the outcome.
		at, err := w.firstChange(ctx, rev)
		if isStatus(err, rpctypes.ErrGRPCCompacted) {
			at, err = 0, nil
		}
		if err != nil {
			return err
		}
		made, err := w.madeAt(ctx, at)
		if err != nil || made {
			w.revision = at
			return err
		}
		w.lost = at == 0
	}
	for _, at := range []int64{rev, 0} {
		for _, c := range w.changes {
			kv, err := w.read(ctx, c.Key, at)
			if isStatus(err, rpctypes.ErrGRPCCompacted) {
				break
			} else if err != nil {
				return err
			} else if kv.GetModRevision() != c.guard {
				return &ConflictError{c.Key}
			}
		}
	}
	return &ConflictError{w.changes[0].Key} // a key was created and deleted again
}

// read returns a key at a revision, or nil if it does not exist.
func (w *write) read(ctx context.Context, key string, rev int64) (*mvccpb.KeyValue, error) {
	resp, err := w.get(ctx, &pb.RangeRequest{Key: []byte(key), Revision: rev})
	if err != nil || len(resp.Kvs) == 0 {
		return nil, err
	}
	return resp.Kvs[0], nil
}

// firstChange returns the first revision up to last at which a guard fails. If an attempt was
// executed, this is its revision.
func (w *write) firstChange(ctx context.Context, last int64) (int64, error) {
	for held := w.since; held+1 < last; {
		mid := held + (last-held)/2
		t := new(pb.TxnRequest)
		for _, c := range w.changes {
			get := &pb.RangeRequest{Key: []byte(c.Key), Revision: mid, KeysOnly: true}
			t.Success = append(t.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: get}})
		}
		resp, err := w.txn(ctx, t)
		if err != nil {
			return 0, err
		}
		holds := true
		for i, r := range resp.Responses {
			var modified int64
			if kvs := r.GetResponseRange().GetKvs(); len(kvs) > 0 {
				modified = kvs[0].ModRevision
			}
			holds = holds && modified == w.changes[i].guard
		}
		if holds {
			held = mid
		} else {
			last = mid
		}
	}
	return last, nil
}

// madeAt reports whether all keys have their new state at a revision.
func (w *write) madeAt(ctx context.Context, rev int64) (bool, error) {
	for _, c := range w.changes {
		if c.Action == keep {
			continue
		}
		kv, err := w.read(ctx, c.Key, rev)
		if err != nil || (kv == nil) != (c.Action == Delete) {
			return false, err
		}
		if kv != nil && (kv.ModRevision == c.guard || kv.Lease != c.ops()[0].GetRequestPut().Lease || !bytes.Equal(kv.Value, c.New)) {
			return false, nil
		}
	}
	return true, nil
}
