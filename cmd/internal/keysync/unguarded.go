package keysync

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// tryUnguarded is try for one change that is too large to be sent with its condition. It checks the
// key, writes it, and then checks which version the write replaced.
func (w *write) tryUnguarded(ctx context.Context) error {
	c := w.changes[0]
	if w.revision == 0 {
		resp, err := w.get(ctx, &pb.RangeRequest{Key: []byte(c.Key), KeysOnly: true})
		if err != nil {
			return err
		}
		var modified int64
		if len(resp.Kvs) > 0 {
			modified = resp.Kvs[0].ModRevision
		}
		if modified != c.guard {
			return w.resolve(ctx, resp.Header.GetRevision())
		}
		if w.revision, err = w.sendBare(ctx, c.bare()); err != nil {
			w.noteFailure(err)
			return err
		}
	}
	replaced, err := w.read(ctx, c.Key, w.revision-1)
	switch {
	case isStatus(err, rpctypes.ErrGRPCCompacted):
		return nil
	case err != nil:
		w.lost = true
		return err
	case replaced.GetModRevision() == c.guard:
		return nil
	case w.lost:
		// A delayed attempt may have arrived between the check and the write.
		if made, err := w.madeAt(ctx, w.revision-1); err != nil || made {
			return err
		}
	}
	// Another client wrote the key between the check and the write. Put its version back.
	op := opDelete([]byte(c.Key), nil)
	if replaced != nil {
		op = opPutLeased(c.Key, replaced.Value, replaced.Lease)
	}
	written := w.revision
	if c.Action == Delete {
		written = 0
	}
	_, err = w.txn(ctx, &pb.TxnRequest{Compare: []*pb.Compare{modifiedAt(c.Key, written)}, Success: []*pb.RequestOp{op}})
	if isTooLarge(err) && replaced != nil {
		_, err = w.sendBare(ctx, op.GetRequestPut())
	}
	if w.lost = err != nil; w.lost {
		return err
	}
	return &ConflictError{c.Key}
}

// sendBare sends a request that Change.bare returns, and returns the revision of the response.
func (w *write) sendBare(ctx context.Context, request proto.Message) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, w.timeout())
	defer cancel()
	var resp interface{ GetHeader() *pb.ResponseHeader }
	var err error
	switch r := request.(type) {
	case *pb.PutRequest:
		resp, err = w.kv().Put(ctx, r)
	case *pb.DeleteRangeRequest:
		resp, err = w.kv().DeleteRange(ctx, r)
	case *pb.TxnRequest:
		resp, err = w.kv().Txn(ctx, r)
	}
	return resp.GetHeader().GetRevision(), err
}
