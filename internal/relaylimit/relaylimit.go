// Package relaylimit lets a process that calls members for its own clients find room for a reply
// before it receives it. gRPC would otherwise read any number of large replies at once.
//
// A call is first made with a small size limit. gRPC rejects a large reply at its first bytes, which
// state its size, and the call is repeated once there is room. So a small reply never waits.
//
// The package has an effect only on a client that was opened with [DialOptions].
package relaylimit

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync/atomic"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/budget"
	"github.com/musterhq/muster/internal/dialopt"
)

const (
	// Window is how many unread bytes of one stream the client accepts.
	Window = 64 << 10
	// small is the largest reply that needs no room.
	small = budget.Small
)

type limiter struct {
	budget    *budget.Budget
	unlimited atomic.Bool  // a read without room is in flight
	watches   atomic.Int32 // open without a limit
}

// DialOptions returns the options for the connections to members. While b is mostly empty, one read
// at a time of up to a quarter of b is received without asking for room first.
func DialOptions(b *budget.Budget) []grpc.DialOption {
	l := &limiter{budget: b}
	// gRPC widens a stream's window for a message that is being read, and returns the connection's
	// window on arrival. So an unread stream delays no other.
	return []grpc.DialOption{
		grpc.WithStaticStreamWindowSize(Window), grpc.WithStaticConnWindowSize(4 << 20),
		grpc.WithChainUnaryInterceptor(l.interceptCall), grpc.WithChainStreamInterceptor(l.interceptStream),
	}
}

type clientKey struct{}

// client is the HTTP client that calls are made for.
type client struct {
	budget  *budget.Budget
	account string
}

// ForClient returns a context whose reads and watches find room in b, on the given account. The
// room lasts until a reply has been received; the caller must count it from then on.
func ForClient(ctx context.Context, b *budget.Budget, account string) context.Context {
	c := &client{b, account}
	return dialopt.WithResume(context.WithValue(ctx, clientKey{}, c), c.resume)
}

func clientOf(ctx context.Context) *client {
	c, _ := ctx.Value(clientKey{}).(*client)
	return c
}

// callKey leads to how one call is limited: a read, write, grant or smallOnly.
type callKey struct{}

func withLimit(opts []grpc.CallOption, limit int) []grpc.CallOption {
	return append(slices.Clip(opts), grpc.MaxCallRecvMsgSize(limit))
}

// withSlack returns the limit for repeating a call, whose reply may have grown meanwhile.
func withSlack(size int) int { return min(size, math.MaxInt32-size/8) + size/8 }

// Rejected reports whether a call failed because a message was too large.
func Rejected(err error) bool { return rejectedSize(err) > 0 }

// rejectedSize returns the size of the message that gRPC rejected as too large, or 0 for any other
// error. gRPC states it only in the text.
func rejectedSize(err error) (size int) {
	if err == nil {
		return 0
	}
	if _, rest, ok := strings.Cut(err.Error(), "grpc: received message larger than max ("); ok {
		_, _ = fmt.Sscanf(rest, "%d", &size) // leaves 0
	}
	return min(size, math.MaxInt32)
}
