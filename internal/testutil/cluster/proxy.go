package cluster

import (
	"bytes"
	"errors"
	"io"
	"net"
	"sync"
	"testing"
	"time"
)

// A Direction selects the bytes that flow one way through a [Proxy], or both ways.
type Direction uint8

// The directions.
const (
	Requests  Direction = 1 << iota // from the clients to the target
	Responses                       // from the target to the clients
	Both      = Requests | Responses
)

// A Proxy forwards TCP connections, and can delay, stall, break or refuse them. It needs no
// privileges, but affects only the programs that connect to it. Its methods are safe for concurrent
// use.
type Proxy struct {
	// Endpoints holds the address that each call of Forward listens on.
	Endpoints []string

	delay time.Duration
	wg    sync.WaitGroup

	mu           sync.Mutex
	resumed      sync.Cond
	stalled      Direction
	disconnected bool
	listeners    []net.Listener
	conns        map[*net.TCPConn]*net.TCPConn // from each client's connection to the target's
}

// NewProxy returns a proxy that delays the bytes in each direction by delay. It must be closed.
func NewProxy(delay time.Duration) *Proxy {
	p := &Proxy{delay: delay, conns: map[*net.TCPConn]*net.TCPConn{}}
	p.resumed.L = &p.mu
	return p
}

// StartProxy returns a proxy without a delay that has a loopback endpoint for each target. It is
// closed when the test ends.
func StartProxy(tb testing.TB, targets ...string) *Proxy {
	tb.Helper()
	p := NewProxy(0)
	tb.Cleanup(p.Close)
	for _, target := range targets {
		check(tb, p.Forward(Loopback+":0", target))
	}
	return p
}

// Forward listens on addr, and forwards its connections to target.
func (p *Proxy) Forward(addr, target string) error {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.listeners, p.Endpoints = append(p.listeners, l), append(p.Endpoints, l.Addr().String())
	p.wg.Go(func() {
		for {
			client, err := l.Accept()
			if err != nil {
				return
			}
			p.wg.Go(func() { p.serve(client, target) })
		}
	})
	return nil
}

func (p *Proxy) serve(accepted net.Conn, target string) {
	defer accepted.Close()
	<-time.After(2 * p.delay) // the round trip of the TCP handshake
	dialed, err := net.DialTimeout("tcp", target, time.Second)
	if err != nil {
		return
	}
	defer dialed.Close()
	client, server := accepted.(*net.TCPConn), dialed.(*net.TCPConn)
	if !p.track(client, server) {
		return
	}
	var pumps sync.WaitGroup
	pumps.Go(func() { p.pump(server, client, Requests) })
	p.pump(client, server, Responses)
	pumps.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.conns, client)
}

// track records a connection, unless the proxy is disconnected.
func (p *Proxy) track(client, server *net.TCPConn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.disconnected {
		p.conns[client] = server
	}
	return !p.disconnected
}

// A chunk is the result of one read, and the time at which it arrives at the other end.
type chunk struct {
	data []byte
	err  error
	due  time.Time
}

// pump copies the bytes of one direction until a read fails.
func (p *Proxy) pump(to, from *net.TCPConn, d Direction) {
	for c := range p.read(from) {
		if p.delay > 0 {
			<-time.After(time.Until(c.due))
		}
		p.awaitFlow(d)
		if len(c.data) > 0 {
			if _, err := to.Write(c.data); err != nil {
				_ = from.Close() // ends the reads
			}
		}
		if errors.Is(c.err, io.EOF) {
			_ = to.CloseWrite() // the other direction stays open
		} else if c.err != nil {
			_ = to.Close()
		}
	}
}

// read delivers the results of reading from conn, up to the first error.
func (p *Proxy) read(conn net.Conn) <-chan chunk {
	// A delay must not limit the throughput. Without one, a stall should soon block the sender.
	inFlight := 0
	if p.delay > 0 {
		inFlight = 4096
	}
	chunks := make(chan chunk, inFlight)
	p.wg.Go(func() {
		defer close(chunks)
		buf := make([]byte, 64<<10)
		for {
			n, err := conn.Read(buf)
			chunks <- chunk{bytes.Clone(buf[:n]), err, time.Now().Add(p.delay)}
			if err != nil {
				return
			}
		}
	})
	return chunks
}

func (p *Proxy) awaitFlow(d Direction) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.stalled&d != 0 {
		p.resumed.Wait()
	}
}

// Stall holds back the bytes that flow in direction d. The connections stay open.
func (p *Proxy) Stall(d Direction) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stalled |= d
}

// Resume ends a stall, and delivers the bytes that were held back.
func (p *Proxy) Resume() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stalled = 0
	p.resumed.Broadcast()
}

// Cut breaks the current connections.
func (p *Proxy) Cut() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for client, server := range p.conns {
		_, _ = client.Close(), server.Close()
	}
}

// HalfClose ends the requests of the current connections. The targets can still respond.
func (p *Proxy) HalfClose() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, server := range p.conns {
		_ = server.CloseWrite()
	}
}

// Disconnect breaks the current connections, and all new ones until Connect is called.
func (p *Proxy) Disconnect() {
	p.setDisconnected(true)
	p.Cut()
}

// Connect lets new connections through again.
func (p *Proxy) Connect() { p.setDisconnected(false) }

// Disconnected reports whether the proxy breaks new connections.
func (p *Proxy) Disconnected() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.disconnected
}

func (p *Proxy) setDisconnected(disconnected bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.disconnected = disconnected
}

// Close stops listening, breaks all connections and waits for the proxy's goroutines.
func (p *Proxy) Close() {
	p.mu.Lock()
	for _, l := range p.listeners {
		_ = l.Close()
	}
	p.mu.Unlock()
	p.Disconnect()
	p.Resume()
	p.wg.Wait()
}
