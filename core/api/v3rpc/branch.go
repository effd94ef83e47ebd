package v3rpc

import (
	"bytes"
	"context"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
)

// heavyBranch is the minimum estimated work at which a txn's branch counts as expensive; see
// writeTxn.
const heavyBranch = 1 << 20

// writeTxn proposes a txn that may write.
//
// A txn normally waits until there is enough memory for its more expensive branch, because the
// result of its comparisons can change before it is applied. writeTxn avoids that wait if the
// current state selects the cheap branch: it first proposes the txn with the expensive branch
// emptied. If the txn takes the emptied branch after all, it has had no effect, and writeTxn
// proposes it again in full.
func (k *kvServer) writeTxn(ctx context.Context, r *pb.TxnRequest) (any, error) {
	if lean, succeeds := k.withoutHeavyBranch(ctx, r); lean != nil {
		reply, err := k.proposeTxn(ctx, lean, func(succeeded bool) bool { return succeeded == succeeds })
		if reply != nil || err != nil {
			return reply, err
		}
	}
	return k.proposeTxn(ctx, r, func(bool) bool { return true })
}

// proposeTxn proposes a txn and returns its reply. It first tells the callback whether the txn's
// comparisons succeeded. If the callback returns false, the reply is nil.
func (k *kvServer) proposeTxn(ctx context.Context, r *pb.TxnRequest, accept func(succeeded bool) bool) (any, error) {
	a := k.limits.newReservation(ctx)
	defer a.close()
	ctx, err := a.prepareWrite(k.node.View(), r)
	if err != nil {
		return nil, err
	}
	res, err := k.submitMessage(ctx, machine.Txn, r) //nolint:contextcheck // prepareWrite derives it from ctx
	// A successful txn's reply begins with these bytes, which encode succeeded=true.
	const succeeded = "\x10\x01"
	if err != nil || !accept(bytes.HasPrefix(res.Body, []byte(succeeded))) {
		return nil, err
	}
	return a.finishWrite(k.id.splice(res.Rev, k.node.Term(), res.Body), nil) //nolint:contextcheck // the reservation holds ctx
}

// withoutHeavyBranch evaluates r's comparisons against the current state. It returns a copy of r
// with only the branch that they select, and whether they succeed. The copy is nil unless the
// omitted branch is by far the more expensive one.
func (k *kvServer) withoutHeavyBranch(ctx context.Context, r *pb.TxnRequest) (lean *pb.TxnRequest, succeeds bool) {
	view := k.node.View()
	if !mayBeHeavy(r.Success) && !mayBeHeavy(r.Failure) || comparedKeys(view.KV, r) > fewKeys {
		return nil, false
	}
	lean = &pb.TxnRequest{Compare: r.Compare}
	taken, other := r.Failure, r.Success
	if succeeds = machine.Succeeds(view, r); succeeds {
		taken, other = other, taken
		lean.Success = taken
	} else {
		lean.Failure = taken
	}
	if work := branchWork(view, other); work < heavyBranch || work < 2*branchWork(view, taken) {
		return nil, false
	}
	// Propose the full txn if the store is out of space, the txn is too large or permission is
	// denied. The errors for these cases depend on both branches.
	if view.HasAlarm(pb.AlarmType_NOSPACE) || k.checkSize(proto.Size(r)) != nil || !mayRun(ctx, view, r) {
		return nil, false
	}
	return lean, succeeds
}

// mayBeHeavy reports whether a txn's branch may read more than one key. It looks only at the
// request, not at the store.
func mayBeHeavy(ops []*pb.RequestOp) bool {
	reads := 0
	return slices.ContainsFunc(ops, func(op *pb.RequestOp) bool {
		if op.GetRequestRange() != nil || op.GetRequestPut().GetPrevKv() || op.GetRequestDeleteRange().GetPrevKv() {
			reads++
		}
		return reads > 1 || op.GetRequestTxn() != nil ||
			len(op.GetRequestRange().GetRangeEnd()) > 0 || len(op.GetRequestDeleteRange().GetRangeEnd()) > 0
	})
}

// branchWork estimates the work of the reads in a txn's branch. The estimate is cheap enough to
// need no concurrency slot, because it does not compute the reply size if there are many keys.
func branchWork(view *machine.View, ops []*pb.RequestOp) int64 {
	r := &pb.TxnRequest{Success: ops}
	keys := txnKeysExamined(view.KV, r)
	if keys > fewKeys {
		return max(keyWork*keys, heavyBranch)
	}
	return keyWork*keys + int64(txnReplySize(view, r))
}
