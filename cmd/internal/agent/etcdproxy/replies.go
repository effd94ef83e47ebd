package etcdproxy

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/limit/budget/grpcbudget"
	"github.com/musterhq/muster/internal/protocol/relaylimit"
)

// This file reserves memory in the budget for the replies to unary calls. The size of a reply is
// unknown until it arrives.

const (
	// maxConcurrentWrites bounds the writes in flight whose replies may contain values. For each of
	// them, gRPC may buffer up to one flow-control window of the reply.
	maxConcurrentWrites = 128
	// maxConcurrentReceives bounds how many replies are received at once for writes whose replies
	// may contain values.
	maxConcurrentReceives = 2
	// maxConcurrentSizings limits how many wide transactions one account may have in flight without
	// reserved memory. A transaction is wide if it has at least manyRanges ranges. For such a
	// transaction, a member may build a large reply only to report the reply's size. That work
	// delays the calls that have already reserved memory.
	maxConcurrentSizings = 4
	manyRanges           = 8
)

const leaderMethod, observeMethod = "/v3electionpb.Election/Leader", "/v3electionpb.Election/Observe"

// effects describes whether a request writes and whether its reply can contain values.
type effects struct{ writes, returnsValues bool }

func effectsOf(method string, request any) effects {
	var m raw
	if encoded, ok := request.(*raw); ok {
		m = *encoded
	}
	switch method {
	case pb.KV_Range_FullMethodName, pb.Lease_LeaseTimeToLive_FullMethodName, pb.Lease_LeaseLeases_FullMethodName,
		pb.Auth_RoleGet_FullMethodName, pb.Auth_RoleList_FullMethodName, pb.Auth_UserGet_FullMethodName, pb.Auth_UserList_FullMethodName,
		leaderMethod:
		return effects{returnsValues: true}
	case pb.KV_Put_FullMethodName:
		return operationEffects(opPut, m, 0)
	case pb.KV_DeleteRange_FullMethodName:
		return operationEffects(opDelete, m, 0)
	case pb.KV_Txn_FullMethodName:
		return operationEffects(opTxn, m, 0)
	}
	return effects{writes: true}
}

// The field numbers of a RequestOp.
const (
	opRange = iota + 1
	opPut
	opDelete
	opTxn
)

// operationEffects returns the effects of an encoded operation. It need not detect malformed ones,
// because a member rejects them.
func operationEffects(kind int, m []byte, depth int) effects {
	const putPrevKV, deletePrevKV, txnSuccess, txnFailure, maxDepth = 4, 3, 2, 3, 16
	if kind == opRange || depth > maxDepth {
		return effects{writes: kind != opRange, returnsValues: true}
	}
	e := effects{writes: kind != opTxn}
	eachField(m, func(f pbwire.Field) {
		switch {
		case kind == opPut && f.Num == putPrevKV, kind == opDelete && f.Num == deletePrevKV:
			e.returnsValues = true
		case kind == opTxn && (f.Num == txnSuccess || f.Num == txnFailure):
			eachField(f.Bytes, func(op pbwire.Field) {
				inner := operationEffects(int(op.Num), op.Bytes, depth+1)
				e = effects{e.writes || inner.writes, e.returnsValues || inner.returnsValues}
			})
		}
	})
	return e
}

func eachField(m []byte, visit func(pbwire.Field)) {
	for len(m) > 0 {
		f, rest, err := pbwire.Next(m)
		if err != nil {
			return
		}
		visit(f)
		m = rest
	}
}

// invokeWithBudget makes a unary call, and reserves memory for a large reply.
func (p *Proxy) invokeWithBudget(ctx context.Context, c caller, method string, request any, reply *relayed) error {
	e := effectsOf(method, request)
	switch {
	case !e.returnsValues:
		return p.invoke(ctx, c, method, request, reply)
	case e.writes:
		return p.writeWithBudget(ctx, c, method, request, reply)
	}
	reserve := func(n int) error { //nolint:contextcheck // ctx may bound only the wait for the cluster
		return c.call.reserve(c.call.Context(), n) //nolint:contextcheck // ctx may bound only the wait for the cluster
	}
	wide := readsManyRanges(method, request)
	return relaylimit.Read(ctx, reserve, func(ctx context.Context) error {
		if wide {
			// Only the first attempt waits for p.sizing. A retry already holds reserved memory, so
			// it must not wait behind other calls' first attempts.
			wide = false
			leave, err := p.sizing.Enter(ctx, c.call.account()) //nolint:contextcheck // the stream's context names the client
			if err != nil {
				return budgetStatus(ctx, err)
			}
			defer leave()
		}
		return p.invoke(ctx, c, method, request, reply)
	})
}

// readsManyRanges reports whether a request is a transaction with at least manyRanges ranges of
// keys.
func readsManyRanges(method string, request any) bool {
	const txnSuccess, txnFailure, rangeEnd = 2, 3, 2
	m, ok := request.(*raw)
	if !ok || method != pb.KV_Txn_FullMethodName {
		return false
	}
	n := 0
	eachField(*m, func(branch pbwire.Field) {
		if branch.Num != txnSuccess && branch.Num != txnFailure {
			return
		}
		eachField(branch.Bytes, func(op pbwire.Field) {
			eachField(op.Bytes, func(f pbwire.Field) {
				if op.Num == opRange && f.Num == rangeEnd {
					n++
				}
			})
		})
	})
	return n >= manyRanges
}

// writeWithBudget forwards a write. If the reply will be large, it reserves memory for the reply
// before the write is executed. Once executed, the write could no longer be rejected for lack of
// memory.
func (p *Proxy) writeWithBudget(ctx context.Context, c caller, method string, request any, reply *relayed) error {
	err := p.writeUnreserved(ctx, c, method, request, reply)
	size := grpcbudget.RoomNeeded(err)
	if size == 0 {
		return err
	}
	if err := c.call.reserve(ctx, size); err != nil {
		return err
	}
	return p.invoke(ctx, c, method, request, reply)
}

// writeUnreserved sends a write without reserving memory for the reply. The member rejects the
// write if it expects a large reply. The reply can still be large if the data has changed or the
// server is etcd.
//
// If the member announces the reply's size, memory is reserved before the reply is received.
// Otherwise the call takes a slot in p.receiving, receives the reply, and keeps the slot until
// memory is reserved.
func (p *Proxy) writeUnreserved(ctx context.Context, c caller, method string, request any, reply *relayed) error {
	account := c.call.account() //nolint:contextcheck // the stream's context names the client
	leave, err := p.writing.Enter(ctx, account)
	if err != nil {
		return budgetStatus(ctx, err)
	}
	defer leave()
	var leaveReceiving func() // nil without a slot
	await := func(size int) error {
		switch {
		case leaveReceiving != nil:
		case size > 0:
			return c.call.reserveUntilGranted(ctx, size)
		default:
			// Enter fails only if ctx has ended. The call then fails too, so the error can be
			// ignored here.
			leaveReceiving, _ = p.receiving.Enter(ctx, account)
		}
		return nil
	}
	err = p.invoke(relaylimit.Write(ctx, method, await), c, method, request, reply)
	if leaveReceiving != nil {
		defer leaveReceiving()
	}
	if err != nil || leaveReceiving == nil || reply.data.Len() <= budget.Small {
		return err
	}
	return c.call.reserveUntilGranted(ctx, reply.data.Len())
}

// reserveUntilGranted is like reserve, but keeps trying. It is used for the reply to a write that
// has already been executed, because that reply must be delivered. The wait is finite because the
// budget disconnects stalled clients.
func (c *call) reserveUntilGranted(ctx context.Context, size int) error {
	for {
		if err := c.reserve(ctx, size); !errors.Is(err, errExhausted) {
			return err
		}
	}
}

// reserveForObserver reserves memory for the first reply of an election's Observe RPC. It learns
// the size by calling the Leader RPC, which returns the same reply.
func (p *Proxy) reserveForObserver(ctx context.Context, c caller, request *raw) error {
	var reply relayed
	err := p.invokeWithBudget(ctx, c, leaderMethod, request, &reply)
	reply.data.Free()
	if errors.Is(err, errExhausted) {
		return err
	}
	return nil // any other error is left for the Observe stream to report
}

// buildWithBudget builds the response to a read from the cache. If the response is large,
// buildWithBudget discards it, waits to reserve memory, and then builds it again. A caller
// therefore holds no memory while it waits.
func buildWithBudget(ctx context.Context, c caller, build func() *pb.RangeResponse) (*pb.RangeResponse, error) {
	answer := build()
	size := proto.Size(answer)
	if size <= budget.Small {
		return answer, nil
	}
	if err := c.call.reserve(ctx, size); err != nil {
		return nil, err
	}
	return build(), nil
}
