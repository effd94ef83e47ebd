package discovery

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"reflect"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
)

// A server is a Server with its listener.
type server interface {
	// protocol returns the default name of the endpoint.
	protocol() string
	serve() error
	// releaseClients asks clients to give up their connections, but keeps serving.
	releaseClients()
	// shutDown closes the listener and waits for the requests in progress. If ctx ends first, it
	// closes their connections and returns false.
	shutDown(ctx context.Context) bool
}

func adapt(ctx context.Context, srv Server, l net.Listener) (server, error) {
	switch srv := srv.(type) {
	case *http.Server:
		return newHTTPServer(ctx, srv, l)
	case gracefulServer:
		return grpcServer{srv, l}, nil
	}
	return nil, fmt.Errorf("cannot stop a %T gracefully: pass an *http.Server or a *grpc.Server", srv)
}

// gracefulServer has the methods of a *grpc.Server, and of the types that wrap one.
type gracefulServer interface {
	Server
	GracefulStop()
	Stop()
}

type grpcServer struct {
	srv      gracefulServer
	listener net.Listener
}

func (g grpcServer) protocol() string { return "grpc" }
func (g grpcServer) serve() error     { return g.srv.Serve(g.listener) }

// releaseClients does nothing, because GracefulStop moves clients without losing a call.
func (g grpcServer) releaseClients() {}

func (g grpcServer) shutDown(ctx context.Context) bool {
	done := make(chan struct{})
	go func() {
		g.srv.GracefulStop()
		close(done)
	}()
	select {
	case <-done:
		return true
	case <-ctx.Done():
		g.srv.Stop()
		return false
	}
}

const (
	// A listener is closed once no client has connected for lullTime, or else after maxLullWait.
	lullTime    = 100 * time.Millisecond
	maxLullWait = 3 * lullTime
	// firstRequestTime is how long a client gets to send a request on a new connection.
	firstRequestTime = time.Second
)

// An httpServer closes the gaps in http.Server.Shutdown. That method drops a request that arrives
// on an idle or new connection, and ignores hijacked connections such as WebSockets. Clients do not
// repeat a dropped POST.
type httpServer struct {
	srv      *http.Server
	listener net.Listener
	handler  http.Handler
	secure   bool // clients use TLS
	addTLS   bool // and the listener does not provide it

	releasing  atomic.Bool
	delaying   atomic.Bool // HTTP/1 requests wait for resumed
	resumed    chan struct{}
	handlers   atomic.Int64              // calls of handler in progress
	lastAccept atomic.Pointer[time.Time] // nil before the first connection
	aborted    context.Context           // ends when the remaining connections are to be closed
	abort      context.CancelFunc
}

// connKey is the context key of a request's net.Conn.
type connKey struct{}

func newHTTPServer(ctx context.Context, srv *http.Server, l net.Listener) (server, error) {
	h := &httpServer{srv: srv, listener: l, handler: srv.Handler, resumed: make(chan struct{})}
	h.secure = reflect.TypeOf(l) == reflect.TypeOf(tls.NewListener(nil, nil))
	if c := srv.TLSConfig; c != nil && !h.secure {
		if len(c.Certificates) == 0 && c.GetCertificate == nil && c.GetConfigForClient == nil {
			return nil, errors.New("the server's TLSConfig has no certificate: add one, or leave it nil for plain HTTP")
		}
		h.secure, h.addTLS = true, true
	}
	if h.handler == nil {
		h.handler = http.DefaultServeMux
	}
	h.aborted, h.abort = context.WithCancel(context.WithoutCancel(ctx))

	connContext := srv.ConnContext
	srv.Handler = h
	srv.ConnContext = func(ctx context.Context, conn net.Conn) context.Context {
		h.lastAccept.Store(new(time.Now()))
		ctx = context.WithValue(ctx, connKey{}, conn)
		if connContext != nil {
			return connContext(ctx, conn)
		}
		return ctx
	}
	return h, nil
}

func (h *httpServer) protocol() string {
	if h.secure {
		return "https"
	}
	return "http"
}

func (h *httpServer) serve() error {
	if h.addTLS {
		return h.srv.ServeTLS(h.listener, "", "")
	}
	return h.srv.Serve(h.listener)
}

func (h *httpServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h.handlers.Add(1)
	defer h.handlers.Add(-1)
	if conn, ok := r.Context().Value(connKey{}).(net.Conn); ok {
		//nolint:contextcheck // only the server's abort ends a connection that may have been hijacked
		defer context.AfterFunc(h.aborted, func() { conn.Close() })()
	}

	// HTTP/2 is left to the GOAWAY of Shutdown. One for each response would refuse the concurrent
	// streams of a client that reconnects to this server, again and again.
	if h.releasing.Load() && r.ProtoMajor == 1 && r.Header.Get("Upgrade") == "" {
		w.Header().Set("Connection", "close")
		if h.delaying.Load() {
			<-h.resumed
		}
	}
	h.handler.ServeHTTP(w, r)
}

func (h *httpServer) releaseClients() { h.releasing.Store(true) }

func (h *httpServer) shutDown(ctx context.Context) bool {
	defer h.abort()
	defer h.srv.Close()
	h.releaseClients()

	// Clients still connect if they could not learn of the drain. Each connection must be either
	// served or refused, because only then can the client safely try another instance.
	if h.acceptedWithin(firstRequestTime) {
		h.closeListenerInLull()
		retry.Sleep(ctx, firstRequestTime)
	}

	_ = h.srv.Shutdown(ctx) // it fails if the listener is closed already, or if ctx ends
	for h.handlers.Load() > 0 && ctx.Err() == nil {
		retry.Sleep(ctx, 20*time.Millisecond)
	}
	return ctx.Err() == nil
}

// closeListenerInLull closes the listener at a moment when no client connects, because the kernel
// resets the connections that have not been accepted yet. It delays responses meanwhile, since each
// would bring its client back with a new connection.
func (h *httpServer) closeListenerInLull() {
	h.delaying.Store(true)
	defer close(h.resumed)
	for range maxLullWait / lullTime {
		time.Sleep(lullTime)
		if !h.acceptedWithin(lullTime) {
			break
		}
	}
	h.listener.Close()
}

func (h *httpServer) acceptedWithin(d time.Duration) bool {
	last := h.lastAccept.Load()
	return last != nil && time.Since(*last) < d
}
