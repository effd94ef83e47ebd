package server

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/idleticker"
	"github.com/musterhq/muster/internal/retry"
)

const (
	// preface starts every HTTP/2 connection (RFC 9113, 3.4). No HTTP/1 request starts with it,
	// because the method PRI is reserved.
	preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
	// tlsRecord is the first byte of a TLS handshake. No HTTP request starts with it.
	tlsRecord = 0x16
	// sniffTimeout is how long a new connection may take to send the bytes that identify its
	// protocol.
	sniffTimeout = 10 * time.Second
	// acceptBackoff is the maximum delay after a failed accept.
	acceptBackoff = time.Second
	// defaultMaxConns is the maximum number of client connections. It applies if the file
	// descriptor limit is unknown or would allow more.
	defaultMaxConns = 1 << 16
)

// A portMux shares a port between gRPC and HTTP/1, with and without TLS. It classifies each
// connection by its first bytes in a separate goroutine, so a silent or malformed connection blocks
// no other. gRPC connections go to grpc's own transport, which is much faster than HTTP/2 in
// net/http. The mux terminates TLS, so both servers see plaintext.
type portMux struct {
	log           *slog.Logger
	tls           *tls.Config // nil without TLS
	useCommonName bool        // identify callers by the certificate's common name
	turns         *access.Turnstile
	ticker        *idleticker.Ticker
	slots         chan struct{} // semaphore with one slot per connection
	grpc, http    *connQueue
	// Closed once the gRPC server is ready; if nil, connections do not wait for it.
	serving  chan struct{}
	received prometheus.Counter
	sent     prometheus.Counter
	timeout  time.Duration

	wg sync.WaitGroup
	mu struct {
		sync.Mutex
		closed    bool
		listeners []net.Listener
		sniffing  map[net.Conn]struct{}
	}
	hosts struct {
		sync.Mutex
		conns map[netip.Addr]int // slots in use per host
	}
}

func newPortMux(log *slog.Logger, maxConns int, addr net.Addr, received, sent prometheus.Counter) *portMux {
	m := &portMux{
		log: log, slots: make(chan struct{}, maxConns), timeout: sniffTimeout,
		turns: access.NewTurnstile(),
		grpc:  newConnQueue(addr), http: newConnQueue(addr), received: received, sent: sent,
	}
	m.mu.sniffing = map[net.Conn]struct{}{}
	m.hosts.conns = map[netip.Addr]int{}
	return m
}

// maxPerHost returns the connection limit for one host. Without it, a host that leaks connections
// could lock out all others.
func (m *portMux) maxPerHost() int { return (cap(m.slots)*3 + 3) / 4 }

var errTooMany = errors.New("too many connections")

// acquireSlot reserves a connection slot for host.
func (m *portMux) acquireSlot(host netip.Addr) error {
	m.hosts.Lock()
	defer m.hosts.Unlock()
	if m.hosts.conns[host] >= m.maxPerHost() {
		return fmt.Errorf("%w from one host (limit %d)", errTooMany, m.maxPerHost())
	}
	select {
	case m.slots <- struct{}{}:
		m.hosts.conns[host]++
		return nil
	default:
		return errTooMany
	}
}

func (m *portMux) releaseSlot(host netip.Addr) {
	m.hosts.Lock()
	defer m.hosts.Unlock()
	if m.hosts.conns[host]--; m.hosts.conns[host] == 0 {
		delete(m.hosts.conns, host)
	}
	<-m.slots
}

// hostOf returns the remote IP address of c. All Unix socket clients count as one host.
func hostOf(c net.Conn) netip.Addr {
	if a, ok := c.RemoteAddr().(*net.TCPAddr); ok {
		return a.AddrPort().Addr()
	}
	return netip.Addr{}
}

// protocols describes the connections that a listener accepts.
type protocols struct {
	plain, secure      bool
	onlyGRPC, onlyHTTP bool // set if gRPC and HTTP/1 have separate ports
}

// serve accepts connections from lis in the background until close is called.
func (m *portMux) serve(lis net.Listener, protos protocols) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed {
		lis.Close()
		return
	}
	m.mu.listeners = append(m.mu.listeners, lis)
	m.wg.Go(func() { m.accept(lis, protos) })
}

func (m *portMux) accept(lis net.Listener, protos protocols) {
	backoff := retry.Backoff{First: 5 * time.Millisecond, Max: acceptBackoff}
	for {
		conn, err := lis.Accept()
		if err != nil {
			if errors.Is(err, net.ErrClosed) {
				return
			}
			// The process has probably run out of file descriptors. Wait for connections to close.
			pause := backoff.Next()
			m.log.Warn("cannot accept client connections", "error", err, "retry-in", pause)
			select {
			case <-m.grpc.done:
				return
			case <-time.After(pause):
			}
			continue
		}
		backoff.Reset()
		host := hostOf(conn)
		if err := m.acquireSlot(host); err != nil {
			m.log.Warn("rejected connection on client endpoint", "remote-addr", conn.RemoteAddr().String(),
				"error", err, "limit", cap(m.slots))
			conn.Close()
			continue
		}
		m.wg.Go(func() { m.route(&clientConn{sniffed: sniffed{Conn: conn}, mux: m, host: host}, protos) })
	}
}

// route passes a connection to the gRPC or the HTTP server.
func (m *portMux) route(c *clientConn, protos protocols) {
	if !m.track(c) {
		c.Close()
		return
	}
	conn, isHTTP2, err := m.detectProtocol(c, protos)
	if err == nil && (protos.onlyGRPC && !isHTTP2 || protos.onlyHTTP && isHTTP2) {
		err = errWrongPort
	}
	m.untrack(c)
	if err != nil {
		logf := m.log.Debug // usually a health probe, a silent client or a port scanner
		if errors.As(err, new(handshakeError)) {
			logf = m.log.Warn
		}
		logf("rejected connection on client endpoint", "remote-addr", c.RemoteAddr().String(), "error", err)
		c.Close()
		return
	}
	to := m.http
	if isHTTP2 {
		if !m.waitUntilServing() {
			c.Close()
			return
		}
		to = m.grpc
	} else {
		access.LimitUnsent(c.Conn)
	}
	if !to.put(conn) {
		c.Close()
	}
}

// holdTime is how long a gRPC connection waits for a member that is still starting. It is longer
// than the connect timeout of most clients. Without a limit, abandoned connections would
// accumulate.
const holdTime = 30 * time.Second

// waitUntilServing blocks until the member serves gRPC clients. It returns false after holdTime or
// when the mux is closed; the client must then reconnect.
func (m *portMux) waitUntilServing() bool {
	if m.serving == nil {
		return true
	}
	select {
	case <-m.serving:
		return true
	default:
	}
	select {
	case <-m.serving:
		return true
	case <-m.grpc.done:
	case <-time.After(holdTime):
	}
	return false
}

// A handshakeError is a failed TLS handshake with a client.
type handshakeError struct{ error }

func (e handshakeError) Unwrap() error { return e.error }

var errWrongPort = errors.New("gRPC and HTTP/1 are served on separate ports: see --listen-client-http-urls")

var errPlainText = errors.New("the client sent plain text to a TLS port: use https")

var errTLS = errors.New("the client sent a TLS handshake to a plain text port: use http")

// detectProtocol determines the protocol of c, performs the TLS handshake if needed, and attaches
// the client's identity.
func (m *portMux) detectProtocol(c *clientConn, protos protocols) (conn net.Conn, isHTTP2 bool, err error) {
	if isHTTP2, err = c.sniff(m.timeout); err != nil {
		return nil, false, err
	}
	if wantsTLS := len(c.seen) > 0 && c.seen[0] == tlsRecord; !wantsTLS || !protos.secure {
		if wantsTLS { // reject it, because an HTTP server would wait forever for a request line
			c.reject("Client sent a TLS handshake to an HTTP server.")
			return nil, false, errTLS
		}
		if !protos.plain {
			if !isHTTP2 {
				c.reject("Client sent an HTTP request to an HTTPS server.")
			}
			return nil, false, errPlainText
		}
		return m.turns.Conn(c, access.Client{}), isHTTP2, nil
	}
	t := tls.Server(c, m.tls)
	if err := t.SetDeadline(time.Now().Add(m.timeout)); err != nil {
		return nil, false, err
	}
	if err := t.Handshake(); err != nil {
		pki.Drain(c.Conn)
		return nil, false, handshakeError{pki.Explain(err)}
	}
	if err := t.SetDeadline(time.Time{}); err != nil {
		return nil, false, err
	}
	inner := &sniffed{Conn: t}
	if isHTTP2, err = inner.sniff(m.timeout); err != nil {
		return nil, false, err
	}
	client := access.Client{Secure: true}
	if m.useCommonName {
		client.CommonName = pki.CommonName(t.ConnectionState())
	}
	return m.turns.Conn(inner, client), isHTTP2, nil
}

// track records a connection that no server owns yet, so that portMux.close can close it. It
// returns false if the mux is closed.
func (m *portMux) track(c net.Conn) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.mu.closed {
		m.mu.sniffing[c] = struct{}{}
	}
	return !m.mu.closed
}

func (m *portMux) untrack(c net.Conn) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.mu.sniffing, c)
}

// close stops accepting connections. Connections that were already routed belong to their server.
func (m *portMux) close() {
	m.mu.Lock()
	m.mu.closed = true
	for _, lis := range m.mu.listeners {
		lis.Close()
	}
	for c := range m.mu.sniffing {
		c.Close()
	}
	m.mu.Unlock()
	m.grpc.Close()
	m.http.Close()
	m.wg.Wait()
}

// A sniffed connection replays the bytes that were read to detect its protocol.
type sniffed struct {
	net.Conn
	seen []byte
}

// sniff reads until the bytes either complete the HTTP/2 preface or differ from it.
func (c *sniffed) sniff(timeout time.Duration) (isHTTP2 bool, err error) {
	if err := c.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return false, err
	}
	buf := make([]byte, 0, len(preface))
	for {
		n, err := c.Conn.Read(buf[len(buf):cap(buf)])
		buf = buf[:len(buf)+n]
		c.seen = buf
		if string(buf) != preface[:len(buf)] {
			return false, c.SetReadDeadline(time.Time{})
		}
		if len(buf) == len(preface) {
			return true, c.SetReadDeadline(time.Time{})
		}
		if err != nil {
			return false, err
		}
	}
}

func (c *sniffed) Read(b []byte) (int, error) {
	if len(c.seen) > 0 {
		n := copy(b, c.seen)
		if c.seen = c.seen[n:]; len(c.seen) == 0 {
			c.seen = nil
		}
		return n, nil
	}
	return c.Conn.Read(b)
}

// clientConn is an accepted connection. It counts traffic, and frees its connection slot the first
// time that it is closed.
type clientConn struct {
	sniffed
	mux    *portMux
	host   netip.Addr
	closed sync.Once
}

func (c *clientConn) Read(b []byte) (int, error) {
	n, err := c.sniffed.Read(b)
	if n > 0 {
		c.mux.ticker.Stir()
		c.mux.received.Add(float64(n))
	}
	return n, err
}

func (c *clientConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	if n > 0 {
		c.mux.sent.Add(float64(n))
	}
	return n, err
}

// reject sends an HTTP 400 response and gives the client time to read it.
func (c *clientConn) reject(reason string) {
	_, _ = io.WriteString(c, "HTTP/1.0 400 Bad Request\r\n\r\n"+reason+"\n")
	pki.Drain(c.Conn)
}

func (c *clientConn) Close() error {
	err := c.Conn.Close()
	c.closed.Do(func() { c.mux.releaseSlot(c.host) })
	return err
}

// A connQueue is a net.Listener that accepts the connections passed to put.
type connQueue struct {
	addr  net.Addr
	conns chan net.Conn
	done  chan struct{}
	once  sync.Once
}

func newConnQueue(addr net.Addr) *connQueue {
	return &connQueue{addr: addr, conns: make(chan net.Conn), done: make(chan struct{})}
}

func (q *connQueue) put(c net.Conn) bool {
	select {
	case q.conns <- c:
		return true
	case <-q.done:
		return false
	}
}

func (q *connQueue) Accept() (net.Conn, error) {
	select {
	case c := <-q.conns:
		return c, nil
	case <-q.done:
		return nil, net.ErrClosed
	}
}

func (q *connQueue) Addr() net.Addr { return q.addr }

func (q *connQueue) Close() error {
	q.once.Do(func() { close(q.done) })
	return nil
}
