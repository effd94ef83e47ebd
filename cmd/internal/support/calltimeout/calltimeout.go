// Package calltimeout limits an operation that may take any number of requests. The operation goes
// on while the cluster answers, and fails after one timeout without an answer.
//
// The SDK's own timeout for each call is not enough, because recipes repeat failed calls until their
// context ends, and a loop over many objects would wait once for each.
package calltimeout

import (
	"context"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A limit is a context whose timeout can restart. It reports no deadline of its own, because
// callers would take that for the end of the whole operation.
type limit struct {
	context.Context
	cancel  context.CancelCauseFunc
	outer   *limit // nil unless the operation is part of another
	timeout time.Duration
	// done differs from the channel of Context, so that derived contexts take their error from Err.
	done chan struct{}

	mu struct {
		sync.Mutex
		timer *time.Timer
		due   time.Time
		err   error
	}
}

type limitKey struct{}

// Context is like [context.WithTimeout], but the timeout restarts whenever a unary call that uses
// the context is answered. The call's connection must have [DialOption].
func Context(parent context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	l := &limit{timeout: timeout, done: make(chan struct{})}
	l.Context, l.cancel = context.WithCancelCause(parent)
	l.outer, _ = parent.Value(limitKey{}).(*limit)

	l.mu.Lock()
	defer l.mu.Unlock()
	check := func() { _ = l.Err() }
	l.mu.due = time.Now().Add(timeout)
	l.mu.timer = time.AfterFunc(timeout, check)
	context.AfterFunc(l.Context, check)
	return l, func() {
		l.cancel(nil)
		check()
	}
}

// Err ends the context if it is due. It reads the clock, so that a call that has reached the SDK's
// equal timeout is never repeated in the moment before the timer fires.
func (l *limit) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.err != nil {
		return l.mu.err
	}

	if l.mu.err = l.Context.Err(); l.mu.err == nil && !time.Now().Before(l.mu.due) {
		l.mu.err = context.DeadlineExceeded
	}
	if l.mu.err != nil {
		l.mu.timer.Stop()
		l.cancel(l.mu.err)
		close(l.done)
	}
	return l.mu.err
}

func (l *limit) Done() <-chan struct{} {
	_ = l.Err() // closes the channel if the context is due
	return l.done
}

func (l *limit) Value(key any) any {
	if key == (limitKey{}) {
		return l
	}
	return l.Context.Value(key)
}

func (l *limit) restart() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.err == nil {
		l.mu.due = time.Now().Add(l.timeout)
		l.mu.timer.Reset(l.timeout)
	}
}

// DialOption returns the option with which a connection's answers restart the timeout of [Context].
func DialOption() grpc.DialOption { return grpc.WithChainUnaryInterceptor(intercept) }

func intercept(
	ctx context.Context, method string, request, reply any,
	conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	err := invoke(ctx, method, request, reply, conn, opts...)
	if isProgress(method, err) {
		for l, _ := ctx.Value(limitKey{}).(*limit); l != nil; l = l.outer {
			l.restart()
		}
	}
	return err
}

// isProgress reports whether a call's result advances an operation. An error that clients retry does
// not, and neither does the probe with which the SDK prepares a call.
func isProgress(method string, err error) bool {
	code := status.Code(err)
	isFinal := code == codes.OK || code == codes.NotFound || code == codes.PermissionDenied
	return isFinal && method != pb.Maintenance_Status_FullMethodName
}
