package v3rpc

import (
	"context"
	"math"
	"runtime"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/budget"
	"github.com/musterhq/muster/internal/budget/grpcbudget"
)

// answer is the turn and the room that a unary call has for its reply. A small reply needs neither,
// and allocates nothing here.
type answer struct {
	limits *limits
	ctx    context.Context
	leave  func()             // nil without a turn
	sender *grpcbudget.Sender // nil without a reservation
	second *grpcbudget.Sender // counts a huge copy again; see reserveCopy
	unsent int                // the size of that copy, until it becomes a reply

	leaveQueue func() // nil unless the call is its account's next slow write
	leaveSlow  func() // nil unless the call has the turn of slowWrites
}

// answer returns an empty answer, which the caller must close.
func (l *limits) answer(ctx context.Context) answer { return answer{limits: l, ctx: ctx} }

// takeTurn waits until the call may examine so many keys.
func (a *answer) takeTurn(keys int64) (err error) {
	if keys > fewKeys && a.leave == nil {
		a.leave, err = a.limits.turn(a.ctx, keys)
	}
	return err
}

func (a *answer) endTurn() {
	if a.leave != nil {
		a.leave()
		a.leave = nil
	}
}

func (a *answer) account() func() string {
	l, ctx := a.limits, a.ctx
	return func() string { return l.account(ctx) }
}

// reserve waits for room for a reply of size bytes.
func (a *answer) reserve(size int) error {
	if size <= budget.Small || a.limits.exempt(a.ctx) {
		return nil
	}
	a.sender = grpcbudget.NewSender(a.ctx, a.limits.budget, a.account())
	if a.leave != nil { // the gate has waited for room
		a.sender.ReserveNow(size)
		return nil
	}
	return budgetStatus(a.sender.Reserve(a.ctx, size))
}

// prepareTxn takes a turn and reserves room for a txn as needed, and returns the expected size of
// its reply.
func (a *answer) prepareTxn(view *machine.View, r *pb.TxnRequest) (size int, err error) {
	if size, _, err = a.measureTxn(view, r); err != nil {
		return 0, err
	}
	if err := a.reserveCopy(size); err != nil {
		return 0, err
	}
	a.collect()
	return size, nil
}

// mayRun reports whether the caller has the permissions for both branches of a txn.
func mayRun(ctx context.Context, view *machine.View, r *pb.TxnRequest) bool {
	if !view.Auth.Enabled {
		return true
	}
	p, err := permit(ctx, view)
	return err == nil && p.Txn(r) == nil
}

// measureTxn returns the expected size of the reply to a txn, and its work (see keyWork). It takes a
// turn as needed.
func (a *answer) measureTxn(view *machine.View, r *pb.TxnRequest) (size int, work int64, err error) {
	if !mayRun(a.ctx, view, r) {
		return 0, 0, nil // executing the txn reports it
	}
	keys := txnKeysExamined(view.KV, r)
	if keys > fewKeys {
		if err := a.takeTurn(keys); err != nil {
			return 0, 0, err
		}
		view = a.limits.guard.node.View()
	}
	size = txnReplySize(view, r)
	return size, int64(size) + keyWork*keys + opWork*txnOps(r), nil
}

// reserveCopy is reserve for a reply that copies all its records into one buffer. The budget counts
// at most half of its size for one holder, but two such buffers beside their garbage would exceed
// the member's memory. So a huge one is counted twice, and an account has one at a time.
func (a *answer) reserveCopy(size int) error {
	huge := size > budget.Small && int64(size) > a.limits.budget.Stats().Limit/2
	if huge {
		if err := a.takeTurn(math.MaxInt64); err != nil {
			return err
		}
	}
	err := a.reserve(size)
	if huge && a.sender != nil {
		a.second = grpcbudget.NewSender(a.ctx, a.limits.budget, a.account())
		a.second.ReserveNow(size)
		a.unsent = size
	}
	return err
}

// collect lets a huge buffer take the place of earlier ones, once those add up to the budget.
func (a *answer) collect() {
	if l := a.limits; a.second != nil && l.copied.Load() >= l.budget.Stats().Limit {
		l.copied.Store(0)
		runtime.GC()
	}
}

// prepareWrite is prepareTxn for a txn that goes through the log. It must come before the proposal:
// afterwards the reply exists and cannot be refused.
//
// It returns the context for the proposal. An expensive write is executed even if its client
// leaves, so it keeps its turn and its room until then.
func (a *answer) prepareWrite(view *machine.View, r *pb.TxnRequest) (context.Context, error) {
	size, work, err := a.measureTxn(view, r)
	if err == nil {
		err = grpcbudget.CheckReply(a.ctx, size)
	}
	if err != nil {
		return nil, err
	}
	if work >= slowWork && !a.limits.exempt(a.ctx) {
		a.endTurn()
		if a.leaveQueue, err = a.limits.slowWrites.queue(a.ctx, a.limits.account(a.ctx)); err != nil {
			return nil, budgetStatus(err)
		}
	}
	// The wait for room comes before the member's turn, which other accounts need.
	if err := a.reserveCopy(size); err != nil {
		return nil, err
	}
	a.endTurn()
	begin := func() {}
	if a.leaveQueue != nil {
		if begin, a.leaveSlow, err = a.limits.slowWrites.enter(a.ctx, work); err != nil {
			return nil, budgetStatus(err)
		}
	}
	a.collect()
	begin()
	ctx := node.WithWork(a.ctx, work)
	if a.leaveSlow == nil && a.sender == nil {
		return ctx, nil
	}
	return context.WithoutCancel(ctx), a.ctx.Err()
}

// finish keeps a reply charged until the transport has written it.
func (a *answer) finish(e *encoded) *encoded {
	switch {
	case a.sender != nil:
		grpcbudget.DisableCompression(a.ctx)
		e.bufs = a.sender.Track(e.bufs)
		if a.second != nil {
			a.limits.copied.Add(int64(e.bufs.Len()))
			a.unsent = 0
			e.bufs = a.second.Track(e.bufs)
		}
	case e.bufs.Len() > grpcbudget.Tiny && !a.limits.exempt(a.ctx):
		e.bufs = grpcbudget.TrackReply(a.ctx, a.limits.budget, a.account(), e.bufs)
	}
	return e
}

// finishWrite is finish for the result of member.execute.
func (a *answer) finishWrite(reply any, err error) (any, error) {
	if e, ok := reply.(*encoded); ok {
		grpcbudget.AnnounceReply(a.ctx, e.bufs.Len())
		a.finish(e)
	}
	return reply, err
}

func (a *answer) close() {
	if a.unsent > 0 { // a txn that was cut off has filled its buffer all the same
		a.limits.copied.Add(int64(a.unsent))
	}
	if a.sender != nil {
		a.sender.Close()
	}
	if a.second != nil {
		a.second.Close()
	}
	if a.leaveSlow != nil {
		a.leaveSlow()
	}
	if a.leaveQueue != nil {
		a.leaveQueue()
	}
	a.endTurn()
}
