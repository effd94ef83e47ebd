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
)

// dialTimeout is how long one endpoint may take before the next is tried.
const dialTimeout = 3 * time.Second

// Proxy hands each connection to one of the endpoints, in turn.
type Proxy struct {
	Endpoints  []string      // host:port
	RetryDelay time.Duration // how long one that can't be reached is passed over
	Logger     *slog.Logger

	circle circle

	mu struct {
		sync.Mutex
		own  net.Addr // where it listens
		next int
		away map[string]time.Time // until then
	}
}

// Serve accepts until ctx ends or lis fails, and returns when all connections are closed.
func (p *Proxy) Serve(ctx context.Context, lis net.Listener) error {
	ctx, cancel := context.WithCancel(ctx)
	p.mu.Lock()
	p.mu.own = lis.Addr()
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
		case err != nil: // out of descriptors, most likely: others may close theirs
			p.Logger.Warn("cannot accept connections", "error", err)
			select {
			case <-ctx.Done():
			case <-time.After(100 * time.Millisecond):
			}
			continue
		}
		wg.Go(func() { p.pass(ctx, conn) })
	}
}

func (p *Proxy) pass(ctx context.Context, client net.Conn) {
	defer client.Close()
	defer context.AfterFunc(ctx, func() { client.Close() })()
	first, ok := p.first(client)
	if !ok {
		return
	}
	member := p.dial(ctx)
	if member == nil {
		p.Logger.Warn("no endpoint can be reached", "remote-addr", client.RemoteAddr().String(), "endpoints", p.Endpoints)
		return
	}
	defer member.Close()
	defer context.AfterFunc(ctx, func() { member.Close() })()
	if _, err := member.Write(first); err != nil {
		return
	}
	var wg sync.WaitGroup
	wg.Go(func() { relay(member, client) })
	relay(client, member)
	wg.Wait()
}

// first takes what a client says first. It is not ok if that is nobody's but this gateway's own, or if he says nothing and goes.
func (p *Proxy) first(client net.Conn) (first []byte, ok bool) {
	first = make([]byte, firstBytes)
	_ = client.SetReadDeadline(time.Now().Add(firstWait)) // a closed one fails below
	n, err := client.Read(first)
	if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		return nil, false
	}
	_ = client.SetReadDeadline(time.Time{})
	return first[:n], !p.circle.came(first[:n])
}

func (p *Proxy) own() net.Addr {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.own
}

// relay copies until one side has said all, and tells the other one.
func relay(to, from net.Conn) {
	_, err := io.Copy(to, from)
	if half, ok := to.(interface{ CloseWrite() error }); ok && err == nil {
		_ = half.CloseWrite() // it may be gone
		return
	}
	to.Close()
	from.Close()
}

// dial connects to the next endpoint that is there. Those that were away lately come last.
func (p *Proxy) dial(ctx context.Context) net.Conn {
	d := net.Dialer{Timeout: dialTimeout}
	for _, e := range p.order(time.Now()) {
		conn, err := d.DialContext(ctx, "tcp", e)
		if err == nil && itself(conn, p.own()) { // a name may come to mean this host at any time
			conn.Close()
			err = errCircle
		}
		p.note(e, err)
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

func (p *Proxy) order(now time.Time) (there []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	var away []string
	for i := range p.Endpoints {
		e := p.Endpoints[(p.mu.next+i)%len(p.Endpoints)]
		if now.Before(p.mu.away[e]) {
			away = append(away, e)
		} else {
			there = append(there, e)
		}
	}
	p.mu.next++
	return append(there, away...)
}

func (p *Proxy) note(endpoint string, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.mu.away, endpoint)
	if err != nil {
		if p.mu.away == nil {
			p.mu.away = map[string]time.Time{}
		}
		p.mu.away[endpoint] = time.Now().Add(p.RetryDelay)
	}
}
