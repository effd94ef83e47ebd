package server

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"time"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/pki"
)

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
		ctx, cancel := context.WithTimeout(context.Background(), maxWait)
		defer cancel()
		c.client = m.turns.Conn(m.guard(c, access.Client{}))
		return c.client, isHTTP2, c.awaitMemory(ctx)
	}
	t, enroller, err := m.tls.handshake(c, m.timeout)
	if err != nil {
		refused := errors.Is(err, errNoTurn) || errors.Is(err, errNoMemory)
		if !clientLeft(err) && !refused { // the client must receive the alert
			pki.Drain(c.Conn)
		}
		return nil, false, err
	}
	if enroller != nil {
		return enrollConn{t, enroller}, false, nil
	}
	inner := &sniffed{Conn: t}
	if isHTTP2, err = inner.sniff(m.timeout); err != nil {
		return nil, false, err
	}
	state := t.ConnectionState()
	client := m.tls.identify(state)
	conn = inner
	if m.tls.clients != nil {
		if conn, err = m.tls.clients.add(inner, c, client, state.VerifiedChains); err != nil {
			return nil, false, err
		}
	} else {
		conn, client = m.guard(conn, client)
	}
	c.client = m.turns.Conn(conn, client)
	return c.client, isHTTP2, nil
}

// An enrollConn is a connection that may be used only for the enrollment exchange.
type enrollConn struct {
	*tls.Conn
	server enrollServer
}

// A sniffed connection replays the bytes that were read to detect its protocol.
type sniffed struct {
	net.Conn
	seen []byte
}

// NetConn returns the underlying connection.
func (c *sniffed) NetConn() net.Conn { return c.Conn }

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

// sniffRecord reads the rest of the TLS record whose beginning sniff has read. It leaves a record of
// impossible size to package tls.
func (c *sniffed) sniffRecord() error {
	const header, largest = 5, 16 << 10
	if err := c.sniffUpTo(header); err != nil {
		return err
	}
	if size := int(binary.BigEndian.Uint16(c.seen[3:])); size <= largest {
		return c.sniffUpTo(header + size)
	}
	return nil
}

func (c *sniffed) sniffUpTo(size int) error {
	have := len(c.seen)
	c.seen = append(c.seen, make([]byte, max(size-have, 0))...)
	_, err := io.ReadFull(c.Conn, c.seen[have:])
	return err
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
