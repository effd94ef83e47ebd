package sdk

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"
)

var errConnClosed = status.Error(codes.Canceled, "sdk: the connection is closed")

// A lazyConn creates its grpc.ClientConn at the first use. A client normally uses one member, and
// even an idle ClientConn has several goroutines.
type lazyConn struct {
	create func() (*grpc.ClientConn, error)

	cc    atomic.Pointer[grpc.ClientConn] // written under mu
	calls atomic.Int64                    // the unfinished calls; raised under mu
	used  atomic.Bool                     // a call has begun since the last releaseIfUnused
	mu    sync.Mutex
	err   error
}

// begin returns the connection for a call. The caller must call end, even after an error.
func (l *lazyConn) begin() (*grpc.ClientConn, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.calls.Add(1)
	l.used.Store(true)
	return l.openLocked()
}

func (l *lazyConn) end() { l.calls.Add(-1) }

func (l *lazyConn) openLocked() (*grpc.ClientConn, error) {
	if l.cc.Load() == nil && l.err == nil {
		var cc *grpc.ClientConn
		cc, l.err = l.create()
		l.cc.Store(cc)
	}
	return l.cc.Load(), l.err
}

// Invoke implements grpc.ClientConnInterface.
func (l *lazyConn) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	cc, err := l.begin()
	defer l.end()
	if err != nil {
		return err
	}
	err = cc.Invoke(ctx, method, args, reply, opts...)
	if status.Code(err) == codes.Canceled && ctx.Err() == nil && l.cc.Load() != cc {
		return errMoved
	}
	return err
}

// NewStream implements grpc.ClientConnInterface.
func (l *lazyConn) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	cc, err := l.begin()
	end := sync.OnceFunc(l.end)
	var s grpc.ClientStream
	if err == nil {
		s, err = cc.NewStream(ctx, desc, method, append(slices.Clip(opts), grpc.OnFinish(func(error) { end() }))...)
	}
	if err != nil {
		end()
	}
	return s, err
}

func (l *lazyConn) state() connectivity.State {
	if cc := l.cc.Load(); cc != nil {
		return cc.GetState()
	}
	return connectivity.Idle
}

// awaitReady waits for a dial in progress, and reports whether the connection is ready. gRPC can
// complete a connection's first call before it reports the end of the dial.
func (l *lazyConn) awaitReady(ctx context.Context) bool {
	if cc := l.cc.Load(); cc != nil {
		cc.WaitForStateChange(ctx, connectivity.Connecting)
	}
	return l.state() == connectivity.Ready
}

// connect starts dialing, and reports false if the connection is unusable.
func (l *lazyConn) connect() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	cc, err := l.openLocked()
	if err == nil {
		cc.Connect()
	}
	return err == nil
}

// cancelDial stops dialing, unless a call waits for the connection. The connection is then idle.
func (l *lazyConn) cancelDial() {
	if l.state() != connectivity.Ready {
		l.release()
	}
}

// releaseIfUnused closes the connection if it has had no call since the last time.
func (l *lazyConn) releaseIfUnused() {
	if !l.used.Swap(false) {
		l.release()
	}
}

// release closes the connection unless a call is using it. The next call creates another.
func (l *lazyConn) release() {
	var cc *grpc.ClientConn
	l.mu.Lock()
	if l.calls.Load() == 0 && l.err == nil {
		cc = l.cc.Swap(nil)
	}
	l.mu.Unlock()
	if cc != nil {
		_ = cc.Close() // no write is pending
	}
}

// replace makes cc the connection. It returns the one that the caller must close, which may be nil.
func (l *lazyConn) replace(cc *grpc.ClientConn) *grpc.ClientConn {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		return cc
	}
	l.used.Store(true)
	return l.cc.Swap(cc)
}

func (l *lazyConn) close() error {
	l.mu.Lock()
	cc := l.cc.Load()
	l.err = errConnClosed
	l.mu.Unlock()
	if cc == nil {
		return nil
	}
	return cc.Close()
}
