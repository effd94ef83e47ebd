package sdk

import (
	"cmp"
	"context"
	"time"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
)

// inBackground reports whether the rules of [clientinfo.Background] apply to a request. They do not
// apply to etcd, whose members do not say when they are stuck, nor to a member's own clients.
func (f *failover) inBackground(ctx context.Context) bool {
	if _, ok := clientinfo.InBackground(ctx); !ok || f.cfg.Internal.InProcess {
		return false
	}
	e := f.binding.Current()
	return e.History.Known() || !e.Known()
}

// timeoutOf returns the timeout of a request without a deadline.
func (f *failover) timeoutOf(ctx context.Context) time.Duration {
	timeout, _ := clientinfo.InBackground(ctx)
	return cmp.Or(timeout, f.cfg.Timeout)
}

// withDefaultTimeout returns a context for a whole call.
func (f *failover) withDefaultTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if f.inBackground(ctx) {
		return context.WithTimeout(ctx, max(f.timeoutOf(ctx), clientinfo.MaxWait))
	}
	_, hasTimeout := clientinfo.InBackground(ctx)
	if _, ok := ctx.Deadline(); ok && !hasTimeout {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, f.timeoutOf(ctx))
}

// withSearchTimeout returns a context for finding a member that accepts a call. ctx must come from
// withDefaultTimeout.
func (f *failover) withSearchTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if f.inBackground(ctx) {
		return context.WithTimeout(ctx, f.timeoutOf(ctx))
	}
	return ctx, func() {}
}

// withAttemptTimeout returns a context for one attempt of a call. If a caller is waiting and there is
// another member to try, the attempt gets only half of the remaining time.
func (f *failover) withAttemptTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok || !f.hasChoice.Load() || f.inBackground(ctx) {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, time.Until(deadline)/2)
}
