package v3rpc

import (
	"cmp"
	"context"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/protocol/removal"
)

// kvServer implements etcd's KV service. It is registered without the generated code, so that it
// can use the lightweight messages in request.go and reply.go.
type kvServer struct {
	*member
	puts   sync.Pool // *putRequest
	ranges sync.Pool // *rangeRequest

	limits *limits

	gatherer gatherer
}

// register registers the service with s under etcd's name and descriptor.
func (k *kvServer) register(g *guard, s grpc.ServiceRegistrar) error {
	desc := grpc.ServiceDesc{
		ServiceName: pb.KV_ServiceDesc.ServiceName,
		HandlerType: (*any)(nil), // the handlers below are bound to k
		Metadata:    pb.KV_ServiceDesc.Metadata,
		Streams: []grpc.StreamDesc{{
			StreamName:    "RangeStream",
			ServerStreams: true,
			Handler:       k.rangeStream,
		}},
	}
	for name, serve := range map[string]hotHandler{
		"Range":       k.serveRange,
		"Put":         k.servePut,
		"DeleteRange": k.serveDeleteRange,
		"Txn":         k.serveTxn,
		"Compact":     k.serveCompact,
	} {
		h, err := g.hot("/"+desc.ServiceName+"/"+name, serve)
		if err != nil {
			return err
		}
		desc.Methods = append(desc.Methods, grpc.MethodDesc{MethodName: name, Handler: h})
	}
	s.RegisterService(&desc, k)
	return nil
}

func (k *kvServer) servePut(ctx context.Context, decode func(any) error) (any, error) {
	r, _ := k.puts.Get().(*putRequest)
	if r == nil {
		r = new(putRequest)
	}
	if err := receive(ctx, decode, r); err != nil {
		return nil, err
	}
	err := r.check()
	var reply any
	if err == nil {
		reply, err = k.put(ctx, r)
	}
	r.release()
	k.puts.Put(r)
	return reply, err
}

func (k *kvServer) put(ctx context.Context, r *putRequest) (any, error) {
	if !r.prevKV {
		return k.execute(ctx, machine.Put, r.body)
	}
	a := k.limits.newReservation(ctx)
	defer a.close()
	put := &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: r.key, PrevKv: true}}
	ctx, err := a.prepareWrite(k.node.View(), &pb.TxnRequest{Success: []*pb.RequestOp{{Request: put}}})
	if err != nil {
		return nil, err
	}
	return a.finishWrite(k.execute(ctx, machine.Put, r.body)) //nolint:contextcheck // prepareWrite derives it from ctx
}

func (r *putRequest) check() error {
	switch {
	case len(r.key) == 0:
		return rpctypes.ErrGRPCEmptyKey
	case r.ignoreValue && r.valueLen != 0:
		return rpctypes.ErrGRPCValueProvided
	case r.ignoreLease && r.lease != 0:
		return rpctypes.ErrGRPCLeaseProvided
	}
	return nil
}

func (k *kvServer) serveRange(ctx context.Context, decode func(any) error) (any, error) {
	r, _ := k.ranges.Get().(*rangeRequest)
	if r == nil {
		r = new(rangeRequest)
	}
	if err := receive(ctx, decode, r); err != nil {
		return nil, err
	}
	reply, err := k.executeRange(ctx, r)
	r.release()
	k.ranges.Put(r)
	if err != nil {
		return nil, err
	}
	return reply, nil
}

func (r *rangeRequest) check() error {
	switch {
	case len(r.key) == 0:
		return rpctypes.ErrGRPCEmptyKey
	case r.order < int32(mvcc.OrderNone) || r.order > int32(mvcc.OrderDescend) ||
		r.target < int32(mvcc.SortKey) || r.target > int32(mvcc.SortValue):
		return rpctypes.ErrGRPCInvalidSortOption
	}
	return nil
}

// viewForRange returns the view from which to serve a range request. Unless the request is
// serializable, it first waits for a read barrier. It fails if the caller may not read the range.
func (k *kvServer) viewForRange(ctx context.Context, r *rangeRequest) (*machine.View, error) {
	if !r.serializable {
		if k.node.IsLearner() && len(metadata.ValueFromIncomingContext(ctx, musterpb.LearnerReadKey)) == 0 {
			return nil, rpctypes.ErrGRPCNotSupportedForLearner
		}
		if err := k.node.ReadBarrier(ctx); err != nil {
			return nil, toStatus(err)
		}
	}
	return k.authorizedView(ctx, r)
}

// authorizedView returns the latest view, or an error if the caller may not read the range.
func (k *kvServer) authorizedView(ctx context.Context, r *rangeRequest) (*machine.View, error) {
	state := k.node.View()
	if state.HasAlarm(pb.AlarmType_CORRUPT) {
		return nil, rpctypes.ErrGRPCCorrupt
	}
	if state.Auth.Enabled {
		p, err := permit(ctx, state)
		if err == nil {
			err = p.Read(r.key, r.end)
		}
		if err != nil {
			return nil, toStatus(err)
		}
	}
	return state, nil
}

func (k *kvServer) executeRange(ctx context.Context, r *rangeRequest) (*encoded, error) {
	if err := r.check(); err != nil {
		return nil, err
	}
	state, err := k.viewForRange(ctx, r)
	if err != nil {
		return nil, err
	}
	a := k.limits.newReservation(ctx)
	defer a.close()
	if r.isPointRead() {
		if rec, ok := state.KV.Get(r.key); ok {
			return k.recordsReply(&a, state.KV, []mvcc.Record{rec}, false, 1, r.keysOnly) //nolint:contextcheck // the reservation holds ctx
		}
		return k.recordsReply(&a, state.KV, nil, false, 0, false) //nolint:contextcheck // the reservation holds ctx
	}
	examined, digest := r.options(), wantsDigest(ctx, r)
	if digest {
		examined = mvcc.RangeOptions{Key: examined.Key, End: examined.End, Rev: examined.Rev}
	}
	if keys := keysExamined(state.KV, examined); keys > fewKeys {
		// The view is loaded again after takeTurn, so that a call does not keep an old view in
		// memory while it waits for its turn.
		if err := a.takeTurn(keys); err != nil {
			return nil, err
		}
		if state, err = k.authorizedView(ctx, r); err != nil {
			return nil, err
		}
	}
	if digest {
		if err := sendDigest(ctx, state.KV, examined); err != nil {
			return nil, err
		}
	}
	res, err := state.KV.Range(r.options())
	if err != nil {
		return nil, toStatus(err)
	}
	return k.recordsReply(&a, state.KV, res.KVs, res.More, res.Count, r.keysOnly) //nolint:contextcheck // the reservation holds ctx
}

// recordsReply reserves memory for a RangeResponse and encodes it.
func (k *kvServer) recordsReply(a *reservation, view *mvcc.View, kvs []mvcc.Record, more bool, count int64, keysOnly bool) (*encoded, error) {
	rev := view.Rev()
	if err := a.reserve(recordsSize(kvs, keysOnly)); err != nil {
		return nil, err
	}
	return a.finish(k.id.rangeReply(rev, k.node.Term(), kvs, more, count, keysOnly)), nil
}

func (k *kvServer) serveDeleteRange(ctx context.Context, decode func(any) error) (any, error) { //nolint:contextcheck // prepareWrite derives it from ctx
	r := new(pb.DeleteRangeRequest)
	if err := receive(ctx, decode, r); err != nil {
		return nil, err
	}
	if err := machine.CheckDelete(r); err != nil {
		return nil, toStatus(err)
	}
	removal.MarkDelete(k.node.View().KV, r)
	a := k.limits.newReservation(ctx)
	defer a.close()
	if r.PrevKv || len(r.RangeEnd) > 0 {
		op := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r}}
		var err error
		if ctx, err = a.prepareWrite(k.node.View(), &pb.TxnRequest{Success: []*pb.RequestOp{op}}); err != nil {
			return nil, err
		}
	}
	return a.finishWrite(k.executeMessage(ctx, machine.DeleteRange, r))
}

// serveTxn proposes a txn. A read-only txn is served from the view instead, like a range.
func (k *kvServer) serveTxn(ctx context.Context, decode func(any) error) (any, error) {
	in := txnRequest{maxOps: int(k.node.View().Settings.MaxTxnOps)}
	if err := receive(ctx, decode, &in); err != nil {
		return nil, err
	}
	r := &in.TxnRequest
	if err := cmp.Or(in.costErr, machine.CheckTxn(r, in.maxOps)); err != nil {
		return nil, toStatus(err)
	}
	if !machine.ReadOnly(r) {
		k.gatherWrite(ctx)
		removal.MarkTxn(k.node.View().KV, r)
		return k.writeTxn(ctx, r)
	}
	a := k.limits.newReservation(ctx)
	defer a.close()
	if ranges, serializable := readsOf(r); ranges == 0 || !serializable {
		if err := k.node.ReadBarrier(ctx); err != nil {
			return nil, toStatus(err)
		}
	}
	size, err := a.prepareTxn(k.node.View(), r) //nolint:contextcheck // the reservation holds ctx
	if err != nil {
		return nil, err
	}
	view := k.node.View()
	if view.HasAlarm(pb.AlarmType_CORRUPT) {
		return nil, rpctypes.ErrGRPCCorrupt
	}
	if view.Auth.Enabled {
		p, err := permit(ctx, view)
		if err == nil {
			err = p.Txn(r)
		}
		if err != nil {
			return nil, toStatus(err)
		}
	}
	body, err := machine.ReadTxn(view, r, size)
	if err != nil {
		return nil, toStatus(err)
	}
	return a.finish(k.id.splice(view.KV.Rev(), k.node.Term(), body)), nil //nolint:contextcheck // the reservation holds ctx
}

// readsOf counts the range reads in a read-only txn and reports whether all of them are
// serializable. Callers must treat a txn with comparisons but no range reads as linearizable. This
// is stricter than etcd, which may serve such a txn from stale state.
func readsOf(r *pb.TxnRequest) (ranges int, serializable bool) {
	serializable = true
	for _, ops := range [...][]*pb.RequestOp{r.Success, r.Failure} {
		for _, op := range ops {
			if rng := op.GetRequestRange(); rng != nil {
				ranges++
				serializable = serializable && rng.Serializable
				continue
			}
			n, s := readsOf(op.GetRequestTxn())
			ranges += n
			serializable = serializable && s
		}
	}
	return ranges, serializable
}

// serveCompact returns once the compaction is visible to all readers. It does not wait for the
// memory to be freed, even if the request sets "physical", because freeing the memory changes no
// query result.
func (k *kvServer) serveCompact(ctx context.Context, decode func(any) error) (any, error) {
	r := new(pb.CompactionRequest)
	if err := receive(ctx, decode, r); err != nil {
		return nil, err
	}
	return k.executeMessage(ctx, machine.Compact, r)
}
