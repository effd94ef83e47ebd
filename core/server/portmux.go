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
	// preface is how every HTTP/2 connection begins (RFC 9113, 3.4). No
	// HTTP/1 request does: PRI is reserved for it.
	preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
	// tlsRecord is the first byte of a TLS handshake, and of no HTTP request.
	tlsRecord = 0x16
	// sniffTimeout is how long a connection may keep silent about what it is.
	sniffTimeout = 10 * time.Second
	// acceptBackoff is the longest pause after a failed accept.
	acceptBackoff = time.Second
)

// portMux shares a port between gRPC and HTTP/1, with TLS and without: each
// connection is told apart by its first bytes, on a goroutine of its own, so that a
// silent or a garbled one holds up nobody. gRPC connections go to grpc's own transport,
// which is a good deal faster than net/http's HTTP/2, and sees plain text either way.
type portMux struct {
	log        *slog.Logger
	tls        *tls.Config // nil: none
	names      bool        // a client certificate's common name says who calls
	turns      *access.Turnstile
	ticker     *idleticker.Ticker
	slots      chan struct{} // one a connection
	grpc, http *connQueue
	admits     chan struct{} // closed once gRPC clients are let in; nil: they always are
	received   prometheus.Counter
	sent       prometheus.Counter
	timeout    time.Duration

	wg sync.WaitGroup
	mu struct {
		sync.Mutex
		closed    bool
		listeners []net.Listener
		sniffing  map[net.Conn]struct{}
	}
	hosts struct {
		sync.Mutex
		conns map[netip.Addr]int // how many slots a host has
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

// ofOneHost is how many connections a host may have: one that leaks them doesn't keep out all others.
func (m *portMux) ofOneHost() int { return (cap(m.slots)*3 + 3) / 4 }

var errTooMany = errors.New("too many connections")

// admit gives a connection its slot.
func (m *portMux) admit(host netip.Addr) error {
	m.hosts.Lock()
	defer m.hosts.Unlock()
	if m.hosts.conns[host] >= m.ofOneHost() {
		return fmt.Errorf("%w from one host, which may have %d", errTooMany, m.ofOneHost())
	}
	select {
	case m.slots <- struct{}{}:
		m.hosts.conns[host]++
		return nil
	default:
		return errTooMany
	}
}

func (m *portMux) leave(host netip.Addr) {
	m.hosts.Lock()
	defer m.hosts.Unlock()
	if m.hosts.conns[host]--; m.hosts.conns[host] == 0 {
		delete(m.hosts.conns, host)
	}
	<-m.slots
}

// hostOf is a peer's address without its port. All that come by a socket file are one host.
func hostOf(c net.Conn) netip.Addr {
	if a, ok := c.RemoteAddr().(*net.TCPAddr); ok {
		return a.AddrPort().Addr()
	}
	return netip.Addr{}
}

// speaks says whom a listener is for.
type speaks struct {
	plain, secure      bool
	onlyGRPC, onlyHTTP bool // where the two have ports of their own
}

// serve accepts from lis until close.
func (m *portMux) serve(lis net.Listener, as speaks) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed {
		lis.Close()
		return
	}
	m.mu.listeners = append(m.mu.listeners, lis)
	m.wg.Go(func() { m.accept(lis, as) })
}

func (m *portMux) accept(lis net.Listener, as speaks) {
	backoff := retry.Backoff{First: 5 * time.Millisecond, Max: acceptBackoff}
	for {
		conn, err := lis.Accept()
		if err != nil {
			if errors.Is(err, net.ErrClosed) {
				return
			}
			// Out of descriptors, most likely: others may close theirs.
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
		if err := m.admit(host); err != nil {
			m.log.Warn("rejected connection on client endpoint", "remote-addr", conn.RemoteAddr().String(),
				"error", err, "limit", cap(m.slots))
			conn.Close()
			continue
		}
		m.wg.Go(func() { m.route(&clientConn{sniffed: sniffed{Conn: conn}, mux: m, host: host}, as) })
	}
}

// route hands a connection to whom it is for.
func (m *portMux) route(c *clientConn, as speaks) {
	if !m.watch(c) {
		c.Close()
		return
	}
	conn, isHTTP2, err := m.greet(c, as)
	if err == nil && (as.onlyGRPC && !isHTTP2 || as.onlyHTTP && isHTTP2) {
		err = errWrongPort
	}
	m.unwatch(c)
	if err != nil {
		say := m.log.Debug // a probe that connects and leaves, a silent client, a port scanner
		if errors.As(err, new(handshakeError)) {
			say = m.log.Warn
		}
		say("rejected connection on client endpoint", "remote-addr", c.RemoteAddr().String(), "error", err)
		c.Close()
		return
	}
	to := m.http
	if isHTTP2 {
		if !m.held() {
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

// holdTime is how long a gRPC client is kept waiting for a member that starts: longer than most wait for a connection, so that few
// are held that are gone.
const holdTime = 30 * time.Second

// held returns once clients are let in; false if one has waited long enough, and has to connect again.
func (m *portMux) held() bool {
	if m.admits == nil {
		return true
	}
	select {
	case <-m.admits:
		return true
	default:
	}
	giveUp := time.NewTimer(holdTime)
	defer giveUp.Stop()
	select {
	case <-m.admits:
		return true
	case <-m.grpc.done:
	case <-giveUp.C:
	}
	return false
}

// handshakeError is a client that wanted TLS and did not come through.
type handshakeError struct{ error }

func (e handshakeError) Unwrap() error { return e.error }

var errWrongPort = errors.New("gRPC and HTTP/1 have ports of their own here: see --listen-client-http-urls")

var errPlainText = errors.New("it speaks plain text and only TLS is served here: use https")

var errTLS = errors.New("it speaks TLS and only plain text is served here: use http")

// greet finds out what a connection speaks, and who is at its other end.
func (m *portMux) greet(c *clientConn, as speaks) (conn net.Conn, isHTTP2 bool, err error) {
	if isHTTP2, err = c.sniff(m.timeout); err != nil {
		return nil, false, err
	}
	if wantsTLS := len(c.seen) > 0 && c.seen[0] == tlsRecord; !wantsTLS || !as.secure {
		if wantsTLS { // which no HTTP server would ever see the end of
			c.refuse("Client sent a TLS handshake to an HTTP server.")
			return nil, false, errTLS
		}
		if !as.plain {
			if !isHTTP2 {
				c.refuse("Client sent an HTTP request to an HTTPS server.")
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
		pki.Refuse(c.Conn)
		return nil, false, handshakeError{pki.Why(err)}
	}
	if err := t.SetDeadline(time.Time{}); err != nil {
		return nil, false, err
	}
	inner := &sniffed{Conn: t}
	if isHTTP2, err = inner.sniff(m.timeout); err != nil {
		return nil, false, err
	}
	who := access.Client{Secure: true}
	if m.names {
		who.CommonName = pki.CommonName(t.ConnectionState())
	}
	return m.turns.Conn(inner, who), isHTTP2, nil
}

// watch remembers a connection nobody else knows yet, for close to end it.
func (m *portMux) watch(c net.Conn) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.mu.closed {
		m.mu.sniffing[c] = struct{}{}
	}
	return !m.mu.closed
}

func (m *portMux) unwatch(c net.Conn) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.mu.sniffing, c)
}

// close stops accepting. Connections already handed over are their server's.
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

// sniffed is a connection that gives the bytes read while finding out what it is
// to its server.
type sniffed struct {
	net.Conn
	seen []byte
}

// sniff reads until the bytes decide.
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

// clientConn is an accepted connection. It counts traffic and frees its slot once.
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

// refuse says why, as HTTP, and has the client read it.
func (c *clientConn) refuse(why string) {
	_, _ = io.WriteString(c, "HTTP/1.0 400 Bad Request\r\n\r\n"+why+"\n")
	pki.Refuse(c.Conn)
}

func (c *clientConn) Close() error {
	err := c.Conn.Close()
	c.closed.Do(func() { c.mux.leave(c.host) })
	return err
}

// connQueue is a net.Listener fed by hand.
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
