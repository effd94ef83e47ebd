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

	once sync.Once
	cc   atomic.Pointer[grpc.ClientConn]
	err  error // set inside once.Do
}

func (l *lazyConn) get() (*grpc.ClientConn, error) {
	l.once.Do(func() {
		var cc *grpc.ClientConn
		cc, l.err = l.create()
		l.cc.Store(cc)
	})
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
	cc, err := l.get()
	if err == nil {
		cc.Connect()
	}
	return err == nil
}

func (l *lazyConn) close() error {
	l.once.Do(func() { l.err = errConnClosed })
	if cc := l.cc.Load(); cc != nil {
		return cc.Close()
	}
	return nil
}
