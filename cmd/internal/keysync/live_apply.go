package keysync

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/base/retry"
)

// Programs write live records at any time, and leases end at any time. If that stopped a plan, a
// busy cluster could never be repaired, so the rule for live records is applied again instead.

// run makes the write's changes, except for those that a live record overtakes. It removes those
// from w.changes, and counts them in p.Overtaken.
func (w *write) run(ctx context.Context, p *Plan) error {
	for start := time.Now(); len(w.changes) > 0; {
		err := w.persist(ctx, func() error { return w.try(context.WithoutCancel(ctx)) })
		if p.needsCompaction && isStatus(err, rpctypes.ErrGRPCNoSpace) && time.Since(start) < w.patience() &&
			retry.Sleep(ctx, 100*time.Millisecond) {
			continue // the writes have outrun the compaction
		}

		_, conflict := errors.AsType[*ConflictError](err)
		if !conflict && !isStatus(err, rpctypes.ErrGRPCLeaseNotFound) || w.lost || w.revision != 0 || time.Since(start) > w.patience() {
			return err
		}
		revised, reviseErr := w.revise(ctx, !conflict)
		if reviseErr != nil || !revised {
			return errors.Join(err, reviseErr)
		}
		var kept []*Change
		for _, c := range w.changes {
			if c.skip == "" {
				kept = append(kept, c)
			} else {
				p.Overtaken = skip(p.Overtaken, c.skip, c.Key)
			}
		}
		w.changes = kept
	}
	return nil
}

// revise adapts the changes of live records to the current state, and reports whether any differs.
func (w *write) revise(ctx context.Context, leaseEnded bool) (revised bool, err error) {
	if leaseEnded {
		return w.reviseLeases(ctx)
	}
	var live []*Change
	look := new(pb.TxnRequest)
	for _, c := range w.changes {
		if c.kind != ordinary && c.kind != itemState {
			guard := c.condition()
			get := &pb.RangeRequest{Key: guard.Key, RangeEnd: guard.RangeEnd, KeysOnly: c.kind != sequence}
			live, look.Success = append(live, c), append(look.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: get}})
		}
	}
	if len(live) == 0 {
		return false, nil
	}
	resp, err := w.txn(ctx, look)
	if err != nil {
		return false, err
	}
	for i, c := range live {
		kvs := resp.Responses[i].GetResponseRange().GetKvs()
		switch {
		case len(kvs) == 0 || kvs[0].ModRevision == c.guard:
			continue
		case c.kind == sequence && isBehind(kvs[0].Value, c.New):
			c.guard = kvs[0].ModRevision
		case c.kind == message:
			c.skip = NumberTaken
		default:
			c.skip = InUse
		}
		revised = true
	}
	return revised, nil
}

func (w *write) reviseLeases(ctx context.Context) (revised bool, err error) {
	leases := leaseCache{}
	for _, c := range w.changes {
		switch alive, err := leases.isAlive(ctx, w.Cluster, c.lease); {
		case err != nil:
			return false, err
		case alive || c.lease == 0:
			continue
		case c.kind == itemState:
			c.makeReady()
		default:
			c.skip = Expired
		}
		revised = true
	}
	return revised, nil
}
