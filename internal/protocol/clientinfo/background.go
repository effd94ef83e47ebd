package clientinfo

import (
	"context"
	"time"

	"google.golang.org/grpc"
)

// MaxWait is how long a background request waits for a member that is alive but does not answer it.
const MaxWait = 30 * time.Second

type backgroundKey struct{}

// Background returns a context for requests that a loop repeats until they succeed. Each fails unless
// a member accepts it within the timeout, or within the client's own timeout if that is 0. It then
// waits up to MaxWait for the answer, because repeating it would add to the work of a slow member.
// After a failure, a client's background requests take turns. With etcd, the timeout covers the whole
// request.
func Background(ctx context.Context, timeout time.Duration) context.Context {
	return context.WithValue(ctx, backgroundKey{}, timeout)
}

// InBackground reports whether ctx comes from Background, and returns its timeout.
func InBackground(ctx context.Context) (timeout time.Duration, ok bool) {
	timeout, ok = ctx.Value(backgroundKey{}).(time.Duration)
	return timeout, ok
}

// Recovered returns a channel that is closed when an outage ends: at the client's next answer that
// follows a failure. A loop gets it before an attempt, to cut short its own backoff afterwards.
func Recovered(conn grpc.ClientConnInterface) <-chan struct{} { return conn.(Conn).Recovered() }

// AnswersRelease returns an [Options.OnAnswer] that releases the background requests of conn.
func AnswersRelease(conn grpc.ClientConnInterface) func() { return conn.(Conn).NoteAnswer }
