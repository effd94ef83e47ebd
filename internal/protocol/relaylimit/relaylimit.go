// Package relaylimit is for processes that call members on behalf of their own clients. It lets
// such a process reserve memory for a reply before receiving it. gRPC would otherwise read any
// number of large replies at once.
//
// A call is first made with a small size limit. gRPC rejects a larger reply after reading its
// length prefix, and the call is repeated once the memory is reserved. A small reply therefore
// never waits.
//
// The package affects only clients that were opened with [DialOptions].
package relaylimit

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync/atomic"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
)

const (
	// Window is the number of unread bytes that the client accepts per stream.
	Window = 64 << 10
	// small is the size of the largest reply that needs no reservation.
	small = budget.Small
)

type limiter struct {
	budget    *budget.Budget
	unlimited atomic.Bool  // set while a read without a reservation is in flight
	watches   atomic.Int32 // number of watches open without a size limit
}

// DialOptions returns the options for the connections to members. A large reply normally needs a
// reservation in b. As an exception, while b is less than half full, one read at a time may receive
// a reply without a reservation. That reply may be as large as a quarter of b's limit.
func DialOptions(b *budget.Budget) []grpc.DialOption {
	l := &limiter{budget: b}
	// An unread stream does not delay other streams. gRPC replenishes the connection's flow-control
	// window as soon as data arrives, whereas it widens a stream's window only for a message that
	// is being read.
	return []grpc.DialOption{
		grpc.WithStaticStreamWindowSize(Window), grpc.WithStaticConnWindowSize(4 << 20),
		grpc.WithChainUnaryInterceptor(l.interceptCall), grpc.WithChainStreamInterceptor(l.interceptStream),
	}
}

type clientKey struct{}

// client identifies the HTTP client on whose behalf calls are made.
type client struct {
	budget  *budget.Budget
	account string
}

// ForClient returns a context whose reads and watches reserve memory in b for the given account. A
// reservation lasts until the reply has been received. From then on, the caller must charge the
// reply to the budget itself.
func ForClient(ctx context.Context, b *budget.Budget, account string) context.Context {
	c := &client{b, account}
	return clientinfo.WithResume(context.WithValue(ctx, clientKey{}, c), c.resume)
}

func clientOf(ctx context.Context) *client {
	c, _ := ctx.Value(clientKey{}).(*client)
	return c
}

// callKey is the context key for a call's size limit. The value has one of these Go types: read,
// write, grant or smallOnly.
type callKey struct{}

func withLimit(opts []grpc.CallOption, limit int) []grpc.CallOption {
	return append(slices.Clip(opts), grpc.MaxCallRecvMsgSize(limit))
}

// withSlack returns the size limit for repeating a call whose reply had the given size. It adds a
// margin, because the reply may have grown meanwhile.
func withSlack(size int) int { return min(size, math.MaxInt32-size/8) + size/8 }

// Rejected reports whether a call failed because a message was too large.
func Rejected(err error) bool { return rejectedSize(err) > 0 }

// rejectedSize returns the size of the message that gRPC rejected as too large, or 0 for any other
// error. gRPC reports the size only in the error's text.
func rejectedSize(err error) (size int) {
	if err == nil {
		return 0
	}
	if _, rest, ok := strings.Cut(err.Error(), "grpc: received message larger than max ("); ok {
		_, _ = fmt.Sscanf(rest, "%d", &size) // size stays 0 on failure
	}
	return min(size, math.MaxInt32)
}
