package server

import (
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"runtime"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/overload"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/idleticker"
	"github.com/musterhq/muster/internal/base/logbudget"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/limit/fairshare"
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
	log        *slog.Logger
	tls        *muxTLS                 // nil without TLS
	authState  func() access.AuthState // nil if remote clients need no login
	turns      *access.Turnstile
	ticker     *idleticker.Ticker
	slots      chan struct{}   // semaphore with one slot per connection
	handshakes *fairshare.Gate // keyed by host; see handshakeTurns
	memory     memoryGuard
	reads      readQueue
	smallReads readQueue
	rejections *rate.Limiter
	grpc, http *connQueue
	// Closed once the gRPC server is ready; if nil, connections do not wait for it.
	serving  chan struct{}
	received prometheus.Counter
	sent     prometheus.Counter
	timeout  time.Duration
	// These are set before serving is closed; see yieldToStart.
	ready    <-chan struct{}
	crowdDue time.Time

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
		turns: access.NewTurnstile(), handshakes: fairshare.NewGate(handshakeTurns()),
		grpc: newConnQueue(addr), http: newConnQueue(addr), received: received, sent: sent,
		rejections: logbudget.New(),
	}
	m.mu.sniffing = map[net.Conn]struct{}{}
	m.hosts.conns = map[netip.Addr]int{}
	m.memory.init()
	return m
}

// load describes the clients that are waiting for the member.
func (m *portMux) load() overload.Sample {
	return overload.Sample{
		Handshakes: max(m.handshakes.Waiting(), m.memory.refusedHosts()),
		ReadDelay:  max(m.reads.delay(), m.smallReads.delay()),
	}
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
	for n := 1; ; n++ {
		// Let the new connections' goroutines run, so that thousands never queue ahead of raft. With
		// smaller batches, a busy member's crowd would wait unnoticed in the kernel.
		if n%(overload.Hosts/2) == 0 {
			runtime.Gosched()
		}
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
		c := &clientConn{Conn: conn, mux: m, host: hostOf(conn)}
		if err := c.admit(); err != nil {
			if m.rejections.Allow() {
				m.log.Warn("rejected connection on client endpoint", "remote-addr", conn.RemoteAddr().String(),
					"error", err, "limit", cap(m.slots))
			}
			conn.Close()
			continue
		}
		m.wg.Go(func() { m.route(c, protos) })
	}
}

// route passes a connection to the gRPC or the HTTP server.
func (m *portMux) route(c *clientConn, protos protocols) {
	if !m.track(c) {
		c.Close()
		return
	}
	conn, isHTTP2, err := m.detectProtocol(c, protos)
	if e, ok := conn.(enrollConn); ok {
		e.server.Serve(m.tls.ctx, e.Conn) // c is still tracked, so portMux.close interrupts this
		_ = e.Close()
		m.untrack(c)
		return
	}
	if err == nil && (protos.onlyGRPC && !isHTTP2 || protos.onlyHTTP && isHTTP2) {
		conn.Close()
		err = errWrongPort
	}
	m.untrack(c)
	if err != nil {
		logf := m.log.Debug // usually a health probe, a silent client or a port scanner
		if errors.As(err, new(handshakeError)) && m.rejections.Allow() {
			logf = m.log.Warn
		}
		logf("rejected connection on client endpoint", "remote-addr", c.RemoteAddr().String(), "error", err)
		c.Close()
		return
	}
	to := m.http
	if isHTTP2 {
		if !m.waitUntilServing() || m.mayRefuseWrongly(c.client) {
			conn.Close()
			return
		}
		to = m.grpc
	} else {
		access.LimitUnsent(c.Conn)
	}
	c.admittedUntil = time.Now().Add(admissionTime)
	if !to.put(conn) {
		conn.Close()
	}
}

// holdTime is how long a gRPC connection waits for a member that is still starting. It is longer
// than the connect timeout of most clients. Without a limit, abandoned connections would
// accumulate.
const holdTime = 30 * time.Second

// waitUntilServing blocks until the member serves gRPC clients. It returns false after holdTime or
// when the mux is closed; the client must then reconnect.
func (m *portMux) waitUntilServing() bool {
	if m.serving == nil || chanutil.IsClosed(m.serving) {
		return true
	}
	select {
	case <-m.serving:
		return true
	case <-m.grpc.done:
	case <-time.After(holdTime):
	}
	return false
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
