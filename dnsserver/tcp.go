package dnsserver

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
)

// A lockedResponder is a responder that goroutines share. Its lock is never held during I/O.
type lockedResponder struct {
	mu sync.Mutex
	*responder
	out []byte // guarded by mu
}

func newLockedResponder(r *responder) *lockedResponder {
	return &lockedResponder{responder: r, out: make([]byte, len(r.pack))}
}

// serve answers the query in msg and appends the reply to dst. If the query must be forwarded or
// must wait for a topic, serve returns the query instead.
func (l *lockedResponder) serve(dst []byte, from netip.Addr, msg []byte) ([]byte, *forwardedQuery, *waitingQuery) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sync()
	n := l.responder.serve(from, msg, l.out)
	return appendMessage(dst, l.out[:n]), l.forwarded, l.waiting
}

// appendMessage appends msg with its length prefix, unless msg is empty.
func appendMessage(dst, msg []byte) []byte {
	if len(msg) == 0 {
		return dst
	}
	return append(binary.BigEndian.AppendUint16(dst, uint16(len(msg))), msg...)
}

// acceptBackoff is the delay after Accept fails, for example with too many open files.
const acceptBackoff = 50 * time.Millisecond

func (s *Server) accept() {
	next := 0
	for {
		c, err := s.tcp.Accept()
		if err != nil {
			if errors.Is(err, net.ErrClosed) {
				return
			}
			s.log.Warn("cannot accept a DNS connection; retrying", "error", err)
			time.Sleep(acceptBackoff)
			continue
		}
		if !s.admit(c) {
			_ = c.Close()
			continue
		}
		r := s.pool[next%len(s.pool)]
		next++
		s.wg.Go(func() {
			s.serveTCP(c, r)
			s.release(c)
		})
	}
}

// admit registers c and returns true, unless the server is closed or a connection limit is reached.
func (s *Server) admit(c net.Conn) bool {
	ip := peerAddr(c)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed || len(s.mu.conns) >= s.cfg.TCPConns || s.mu.perIP[ip] >= s.cfg.TCPConnsPerIP {
		return false
	}
	s.mu.conns[c] = ip
	s.mu.perIP[ip]++
	return true
}

func peerAddr(c net.Conn) netip.Addr {
	return c.RemoteAddr().(*net.TCPAddr).AddrPort().Addr().Unmap().WithZone("")
}

func (s *Server) release(c net.Conn) {
	_ = c.Close() // Server.Close may have closed it already
	s.mu.Lock()
	defer s.mu.Unlock()
	ip := s.mu.conns[c]
	delete(s.mu.conns, c)
	if s.mu.perIP[ip]--; s.mu.perIP[ip] <= 0 {
		delete(s.mu.perIP, ip)
	}
}

func (s *Server) connections() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.mu.conns)
}

// flushAt is the number of bytes of pipelined replies that are buffered before a write.
const flushAt = 32 << 10

// serveTCP answers a connection's queries in order, except that queries that wait for a topic are
// answered when it arrives (RFC 7766 section 6.2.1.1). Queries that arrive together are answered in
// one write. It returns when the client sends nothing, or reads nothing, for TCPIdle.
func (s *Server) serveTCP(c net.Conn, r *lockedResponder) {
	in := bufio.NewReaderSize(c, 4096)
	from := peerAddr(c)
	var msg, out []byte
	var waiters sync.WaitGroup
	defer waiters.Wait()
	write := func() bool {
		if len(out) == 0 {
			return true
		}
		if !s.writeTCP(c, out) {
			return false
		}
		if cap(out) > 2*flushAt {
			out = nil // do not keep a large buffer for the life of the connection
		}
		out = out[:0]
		return true
	}
	for {
		if err := c.SetReadDeadline(time.Now().Add(s.cfg.TCPIdle)); err != nil {
			return
		}
		var length [2]byte
		if _, err := io.ReadFull(in, length[:]); err != nil {
			return
		}
		n := int(binary.BigEndian.Uint16(length[:]))
		if n > maxQuery {
			return
		}
		if cap(msg) < n {
			msg = make([]byte, n, maxQuery)
		}
		msg = msg[:n]
		if _, err := io.ReadFull(in, msg); err != nil {
			return
		}
		var e *forwardedQuery
		var w *waitingQuery
		if out, e, w = r.serve(out, from, msg); e != nil {
			if !write() { // send finished replies before waiting for the upstream
				return
			}
			out = appendMessage(out, e.reply(s.forward.Ask(e.question)))
		}
		if w != nil && !s.answerInBackground(c, w, r, &waiters) {
			// Too many queries are waiting, so this one holds up its connection.
			if !write() {
				return
			}
			out = append(out, s.awaitTCP(w, r)...)
		}
		if len(out) < flushAt && hasBufferedQuery(in) {
			continue
		}
		if !write() {
			return
		}
	}
}

// writeTCP writes whole messages to c and reports whether it succeeded. After an error it closes c,
// because a message may be incomplete. Concurrent writes do not interleave.
func (s *Server) writeTCP(c net.Conn, messages []byte) bool {
	err := c.SetWriteDeadline(time.Now().Add(s.cfg.TCPIdle))
	if err == nil {
		_, err = c.Write(messages)
	}
	if err != nil {
		_ = c.Close()
	}
	return err == nil
}

// answerInBackground answers a waiting query in a goroutine of the group waiters. It returns false
// if too many queries are waiting.
func (s *Server) answerInBackground(c net.Conn, w *waitingQuery, r *lockedResponder, waiters *sync.WaitGroup) bool {
	if !chanutil.TryAcquire(s.subscriber.tcp) {
		return false
	}
	waiters.Go(func() {
		defer func() { <-s.subscriber.tcp }()
		s.writeTCP(c, s.awaitTCP(w, r))
	})
	return true
}

// hasBufferedQuery reports whether in holds a complete query, so that reading it will not block.
func hasBufferedQuery(in *bufio.Reader) bool {
	if in.Buffered() < 2 {
		return false
	}
	head, err := in.Peek(2)
	return err == nil && in.Buffered() >= 2+int(binary.BigEndian.Uint16(head))
}
