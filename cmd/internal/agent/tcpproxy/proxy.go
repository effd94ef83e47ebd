package tcpproxy

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
)

// dialTimeout is how long one endpoint may take before the next is tried.
const dialTimeout = 3 * time.Second

// Proxy forwards each connection to one of the endpoints, in round-robin order.
type Proxy struct {
	Endpoints []string // host:port
	// Current, if set, returns the endpoints for each connection in place of Endpoints.
	Current    func() []string
	RetryDelay time.Duration // how long an endpoint is tried last after it has failed
	Logger     *slog.Logger
	// IsRemote, if set, selects the clients that must use TLS and must not appear local to a member.
	IsRemote func(net.Conn) bool

	loops loopDetector

	mu struct {
		sync.Mutex
		addr    net.Addr // address of the listener
		next    int
		retryAt map[string]time.Time // until when each failed endpoint is tried last
	}
}

// Serve accepts connections until ctx is done or lis is closed, and returns once all connections
// are closed.
func (p *Proxy) Serve(ctx context.Context, lis net.Listener) error {
	ctx, cancel := context.WithCancel(ctx)
	p.mu.Lock()
	p.mu.addr = lis.Addr()
	p.mu.Unlock()
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	defer context.AfterFunc(ctx, func() { lis.Close() })()
	for {
		conn, err := lis.Accept()
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, net.ErrClosed):
			return err
		case err != nil: // probably out of file descriptors; wait for some to be closed
			p.Logger.Warn("cannot accept connections", "error", err)
			retry.Sleep(ctx, 100*time.Millisecond)
			continue
		}
		wg.Go(func() { p.forward(ctx, conn) })
	}
}

func (p *Proxy) forward(ctx context.Context, client net.Conn) {
	defer client.Close()
	defer context.AfterFunc(ctx, func() { client.Close() })()
	first, ok := p.readFirst(client)
	if !ok {
		return
	}
	remote := p.IsRemote != nil && p.IsRemote(client)
	plain := remote && !startsTLS(first)
	if plain && !isProbe(first) {
		_, _ = io.WriteString(client, plainTextReply) // the client may have left
		return
	}
	var called net.Addr
	if remote {
		called = client.LocalAddr()
	}
	member := p.dial(ctx, called)
	if member == nil {
		p.Logger.Warn("no endpoint can be reached", "remote-addr", client.RemoteAddr().String(),
			"endpoints", p.endpoints())
		return
	}
	defer member.Close()
	defer context.AfterFunc(ctx, func() { member.Close() })()
	if _, err := member.Write(first); err != nil {
		return
	}
	if plain { // another gateway's probe, to which nothing may be added
		relay(client, member)
		return
	}
	var wg sync.WaitGroup
	wg.Go(func() { relay(member, client) })
	relay(client, member)
	wg.Wait()
}

// readFirst reads a client's first bytes. It returns false if they are this gateway's own probe, or
// if the client disconnects without sending anything.
func (p *Proxy) readFirst(client net.Conn) (first []byte, ok bool) {
	first = make([]byte, firstReadSize)
	// Ignore the error: if the connection is closed, the read below fails too.
	_ = client.SetReadDeadline(time.Now().Add(firstReadTimeout))
	n, err := client.Read(first)
	if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		return nil, false
	}
	_ = client.SetReadDeadline(time.Time{})
	return first[:n], !p.loops.isOwnProbe(first[:n])
}

func (p *Proxy) listenAddr() net.Addr {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.addr
}

// relay copies data until EOF and then half-closes the destination. After an error it closes both
// connections.
func relay(to, from net.Conn) {
	_, err := io.Copy(to, from)
	if half, ok := to.(interface{ CloseWrite() error }); ok && err == nil {
		_ = half.CloseWrite() // the peer may have disconnected
		return
	}
	to.Close()
	from.Close()
}

// dial connects to the next reachable endpoint, or returns nil. Endpoints that failed recently are
// tried last. See dialEndpoint for called.
func (p *Proxy) dial(ctx context.Context, called net.Addr) net.Conn {
	for _, e := range p.dialOrder(time.Now()) {
		conn, err := dialEndpoint(ctx, e, called)
		// Check for a loop on every connection, because an endpoint's name can start resolving to
		// this host at any time.
		if err == nil && isSelf(conn, p.listenAddr()) {
			conn.Close()
			err = errLoop
		}
		p.recordDial(e, err)
		if err == nil {
			return conn
		}
		if ctx.Err() != nil {
			return nil
		}
		p.Logger.Warn("an endpoint cannot be reached", "endpoint", e, "error", err)
	}
	return nil
}

func (p *Proxy) endpoints() []string {
	if p.Current != nil {
		return p.Current()
	}
	return p.Endpoints
}

func (p *Proxy) dialOrder(now time.Time) (healthy []string) {
	endpoints := p.endpoints()
	p.mu.Lock()
	defer p.mu.Unlock()
	var failed []string
	for i := range endpoints {
		e := endpoints[(p.mu.next+i)%len(endpoints)]
		if now.Before(p.mu.retryAt[e]) {
			failed = append(failed, e)
		} else {
			healthy = append(healthy, e)
		}
	}
	p.mu.next++
	return append(healthy, failed...)
}

func (p *Proxy) recordDial(endpoint string, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.mu.retryAt, endpoint)
	if err != nil {
		if p.mu.retryAt == nil {
			p.mu.retryAt = map[string]time.Time{}
		}
		p.mu.retryAt[endpoint] = time.Now().Add(p.RetryDelay)
	}
}
