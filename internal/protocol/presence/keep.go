package presence

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

const (
	// goodbyeTimeout limits how long a holder waits for the server to acknowledge its goodbye.
	goodbyeTimeout = 250 * time.Millisecond
	// welcomeTimeout limits [Keeper.Await].
	welcomeTimeout = 500 * time.Millisecond
	// relayRetry is the pause after a relay has reported that it reaches no member.
	relayRetry = time.Second
	maxBackoff = time.Minute
)

// A Keeper holds a stream for one lease at a time. The zero value holds none. It is not safe for
// concurrent use.
type Keeper struct {
	lease    int64
	cancel   context.CancelFunc
	answered chan struct{} // closed once a server has accepted or refused the stream
	running  sync.WaitGroup
}

// Follow holds a stream for the hello's lease until ctx ends, and says goodbye for any other lease. It
// fills in the port, and replaces a stream that fails. A lease of 0 needs no stream.
func (k *Keeper) Follow(ctx context.Context, conn grpc.ClientConnInterface, hello Hello) {
	if hello.Lease == k.lease {
		return
	}
	k.Stop()
	if hello.Lease != 0 {
		answered := make(chan struct{})
		ctx, k.cancel = context.WithCancel(ctx)
		k.lease, k.answered = hello.Lease, answered
		k.running.Go(func() { keep(ctx, conn, hello, sync.OnceFunc(func() { close(answered) })) })
	}
}

// Await waits briefly for the first answer to the stream that Follow has begun.
func (k *Keeper) Await(ctx context.Context) {
	select {
	case <-k.answered:
	case <-ctx.Done():
	case <-time.After(welcomeTimeout):
	}
}

// Stop says goodbye.
func (k *Keeper) Stop() {
	if k.lease != 0 {
		k.cancel()
		k.running.Wait()
		k.lease = 0
	}
}

func keep(ctx context.Context, conn grpc.ClientConnInterface, hello Hello, answered func()) {
	backoff := retry.Jittered(50*time.Millisecond, maxBackoff)
	for ; ctx.Err() == nil; backoff.Wait(ctx) {
		began, welcome := time.Now(), false
		code := status.Code(hold(ctx, conn, hello, func() { welcome = true; answered() }))
		if code != codes.NotFound { // the member may not have applied the lease's grant yet
			answered()
		}
		// Back off only from refusals, which come quickly. The SDK paces its own attempts to connect.
		if code == codes.Unimplemented {
			backoff.Raise(maxBackoff)
		} else if welcome || time.Since(began) > time.Second {
			backoff.Reset()
		} else if code == codes.Unavailable && !hello.IsAgent() {
			// A relay without a member refuses at once. Only a new stream ends a suspicion.
			backoff.Reset()
			backoff.Raise(relayRetry)
		}
	}
}

// hold holds one stream, and calls heard for each of the server's messages.
func hold(ctx context.Context, conn grpc.ClientConnInterface, hello Hello, heard func()) error {
	streaming, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	var opts []grpc.CallOption
	if !hello.IsAgent() {
		opts = append(opts, clientinfo.Quiet{})
	}
	stop := context.AfterFunc(ctx, cancel)
	stream, err := open(streaming, conn, hello, true, opts...)
	stop()
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() {
		_ = stream.CloseSend() // never fails
		time.AfterFunc(goodbyeTimeout, cancel)
	})()
	return receiveAll(stream, heard)
}

// open opens a stream and sends the hello, with the connection's local port or with port 0.
func open(
	ctx context.Context, conn grpc.ClientConnInterface, hello Hello, withPort bool, opts ...grpc.CallOption,
) (musterpb.Presence_HoldClient, error) {
	stream, err := musterpb.NewPresenceClient(conn).Hold(clientinfo.Background(ctx, 0), opts...)
	if err != nil {
		return nil, err
	}
	hello.Port = 0
	p, ok := peer.FromContext(stream.Context()) //nolint:contextcheck // only that context has the connection
	if ok && withPort {
		hello.Port = PortOf(p.LocalAddr)
	}
	_ = stream.Send(hello.Message()) // if Send fails, Recv does too
	return stream, nil
}

func receiveAll(stream musterpb.Presence_HoldClient, heard func()) error {
	for {
		if _, err := stream.Recv(); err != nil {
			return err
		}
		heard()
	}
}
