package sdk

import (
	"context"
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

	cc   atomic.Pointer[grpc.ClientConn] // written under mu
	used atomic.Bool                     // set under mu by the first call; cc is then final
	mu   sync.Mutex
	err  error
}

// get returns the connection for a call.
func (l *lazyConn) get() (*grpc.ClientConn, error) {
	if l.used.Load() {
		return l.cc.Load(), nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	cc, err := l.openLocked()
	l.used.Store(err == nil)
	return cc, err
}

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
	cc, err := l.get()
	if err != nil {
		return err
	}
	return cc.Invoke(ctx, method, args, reply, opts...)
}

// NewStream implements grpc.ClientConnInterface.
func (l *lazyConn) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	cc, err := l.get()
	if err != nil {
		return nil, err
	}
	return cc.NewStream(ctx, desc, method, opts...)
}

func (l *lazyConn) state() connectivity.State {
	if cc := l.cc.Load(); cc != nil {
		return cc.GetState()
	}
	return connectivity.Idle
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

// cancelDial stops dialing, unless a call has used the connection. The connection is then idle.
func (l *lazyConn) cancelDial() {
	l.mu.Lock()
	cc := l.cc.Load()
	unneeded := !l.used.Load() && l.state() == connectivity.Connecting
	if unneeded {
		l.cc.Store(nil)
	}
	l.mu.Unlock()
	if unneeded {
		_ = cc.Close() // nothing was written
	}
}

func (l *lazyConn) close() error {
	l.mu.Lock()
	cc := l.cc.Load()
	if cc == nil {
		l.err = errConnClosed
	}
	l.used.Store(cc != nil) // keeps cancelDial from replacing it
	l.mu.Unlock()
	if cc == nil {
		return nil
	}
	return cc.Close()
}
