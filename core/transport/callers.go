package transport

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"
)

// A Caller is a member of any cluster that has dialed this member as one of its peers. It has passed
// the checks of its certificate and its join token.
type Caller struct {
	ClusterID, ID uint64
	URLs          []string
}

func (h hello) caller() Caller { return Caller{h.cluster, h.from, h.urls} }

// NoteCallers reports the callers on cfg.Listeners, and closes their connections. It is for a member that
// has no Transport yet, and runs until the returned function is called. note is called concurrently.
// Unless info is nil, it is served as by ServeInfo.
func NoteCallers(ctx context.Context, cfg Config, info []byte, note func(Caller)) (stop func()) {
	return serveHellos(ctx, cfg.Listeners, cfg.Tokens, func(conn net.Conn, h hello) error {
		if h.kind == infoConn && info != nil {
			return errors.Join(writeStatus(conn, statusOK, ""), sendFrame(conn, info))
		}
		if h.kind == streamConn && (cfg.VerifyPeer == nil || cfg.VerifyPeer(conn, h.urls) == nil) {
			note(h.caller())
		}
		return nil // after a refusal, the caller would dial less often
	})
}

// ServeInfo answers FetchInfo requests on the listeners with the bytes in info, and rejects other
// connections. It is meant for a member that has no Transport yet. It runs until the returned
// function is called.
func ServeInfo(ctx context.Context, listeners []net.Listener, tokens Tokens, info []byte) (stop func()) {
	return serveHellos(ctx, listeners, tokens, func(conn net.Conn, h hello) error {
		if h.kind != infoConn {
			return writeStatus(conn, statusRefused, "the member at this URL has not joined a cluster yet")
		}
		return errors.Join(writeStatus(conn, statusOK, ""), sendFrame(conn, info))
	})
}

func serveHellos(
	ctx context.Context, listeners []net.Listener, tokens Tokens, handle func(net.Conn, hello) error,
) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	serve := func(conn net.Conn) error {
		defer conn.Close()
		defer context.AfterFunc(ctx, func() { conn.Close() })()
		if err := errors.Join(conn.SetDeadline(time.Now().Add(dialTimeout)), tokens.verify(conn)); err != nil {
			return err
		}
		h, err := readHello(conn)
		if err != nil {
			return err
		}
		return handle(conn, h)
	}
	ended := AcceptUntilStopped(listeners, func(conn net.Conn) {
		wg.Go(func() { _ = serve(conn) }) // the dialing peer sees any failure and retries
	})
	return func() {
		ended()
		cancel()
		wg.Wait()
	}
}
