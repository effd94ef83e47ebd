package v3rpc

import (
	"context"
	"math"
	"runtime"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/limit/budget/grpcbudget"
)

// A reservation holds the concurrency slot and the memory that a unary call needs for its reply. A
// small reply needs neither, and causes no allocation here.
type reservation struct {
	limits *limits
	ctx    context.Context
	leave  func()             // releases the slot for scanning keys; nil if none is held
	sender *grpcbudget.Sender // nil unless memory is reserved
	// second holds the extra charge to the memory budget for a huge reply; see reserveCopy.
	second *grpcbudget.Sender
	unsent int // the expected size of a huge reply, until the reply has been built

	// leaveQueue removes the call from its account's queue of slow writes. It is nil unless the
	// call is at the head of that queue.
	leaveQueue func()
	// leaveSlow releases the member's slot for slow writes. It is nil unless the call holds that
	// slot.
	leaveSlow func()
}

// newReservation returns an empty reservation, which the caller must close.
func (l *limits) newReservation(ctx context.Context) reservation {
	return reservation{limits: l, ctx: ctx}
}

// takeTurn waits for a concurrency slot if the call will examine more than fewKeys keys.
func (a *reservation) takeTurn(keys int64) (err error) {
	if keys > fewKeys && a.leave == nil {
		a.leave, err = a.limits.turn(a.ctx, keys)
	}
	return err
}

func (a *reservation) endTurn() {
	if a.leave != nil {
		a.leave()
		a.leave = nil
	}
}

func (a *reservation) account() func() string {
	l, ctx := a.limits, a.ctx
	return func() string { return l.account(ctx) }
}

// reserve waits until the budget has memory for a reply of size bytes.
func (a *reservation) reserve(size int) error {
	if size <= budget.Small || a.limits.exempt(a.ctx) {
		return nil
	}
	a.sender = grpcbudget.NewSender(a.ctx, a.limits.budget, a.account())
	// Do not wait: the call already waited for memory when it acquired its slot.
	if a.leave != nil {
		a.sender.ReserveNow(size)
		return nil
	}
	return budgetStatus(a.sender.Reserve(a.ctx, size))
}

// prepareTxn acquires a concurrency slot and reserves memory as needed, and returns the reply's
// expected size.
func (a *reservation) prepareTxn(view *machine.View, r *pb.TxnRequest) (size int, err error) {
	if size, _, err = a.measureTxn(view, r); err != nil {
		return 0, err
	}
	if err := a.reserveCopy(size); err != nil {
		return 0, err
	}
	a.collectGarbage()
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

// measureTxn returns a txn's expected reply size and work (see keyWork). It may acquire a
// concurrency slot.
func (a *reservation) measureTxn(view *machine.View, r *pb.TxnRequest) (size int, work int64, err error) {
	if !mayRun(a.ctx, view, r) {
		return 0, 0, nil // the permission error is reported later, when the txn is executed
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

// reserveCopy is like reserve, but for a reply that copies all its records into one buffer.
//
// A buffer is huge if it exceeds half of the budget's limit. The budget caps the charge for one
// buffer at that half, so it would admit two huge buffers at once. Those two buffers and the
// garbage from building them would exceed the member's memory. reserveCopy therefore charges a huge
// buffer twice, so that an account can have only one at a time.
func (a *reservation) reserveCopy(size int) error {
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

// collectGarbage may force a garbage collection before a huge reply is allocated. It does so once
// the huge replies built since the last forced collection add up to the budget's limit.
func (a *reservation) collectGarbage() {
	if l := a.limits; a.second != nil && l.copied.Load() >= l.budget.Stats().Limit {
		l.copied.Store(0)
		runtime.GC()
	}
}

// prepareWrite is like prepareTxn, for a txn that goes through the log. It must be called before
// the proposal, because afterwards the reply exists and cannot be rejected.
//
// It returns the context for the proposal. An expensive write is executed even if its client
// disconnects, so it keeps its slot and its memory until it has been applied.
func (a *reservation) prepareWrite(view *machine.View, r *pb.TxnRequest) (context.Context, error) {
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
	// Wait for memory before acquiring the member's only slot for slow writes, which other accounts
	// need too.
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
	a.collectGarbage()
	begin()
	ctx := node.WithWork(a.ctx, work)
	if a.leaveSlow == nil && a.sender == nil {
		return ctx, nil
	}
	return context.WithoutCancel(ctx), a.ctx.Err()
}

// finish keeps a reply charged to the memory budget until the transport has written it.
func (a *reservation) finish(e *encoded) *encoded {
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

// finishWrite is like finish, for the result of member.execute.
func (a *reservation) finishWrite(reply any, err error) (any, error) {
	if e, ok := reply.(*encoded); ok {
		grpcbudget.AnnounceReply(a.ctx, e.bufs.Len())
		a.finish(e)
	}
	return reply, err
}

func (a *reservation) close() {
	// Count the reply's buffer as garbage, because even an aborted txn has filled it.
	if a.unsent > 0 {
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
