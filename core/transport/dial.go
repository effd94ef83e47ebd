package transport

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"sync"
	"time"

	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/base/socket"
)

// dial tries urls in order and returns the first connection whose hello is accepted.
func (t *Transport) dial(ctx context.Context, urls []string, h hello) (net.Conn, error) {
	var errs []error
	for _, u := range urls {
		conn, err := t.dialOne(ctx, u, h)
		if err == nil {
			return conn, nil
		}
		errs = append(errs, fmt.Errorf("%s: %w", u, err))
	}
	if len(errs) == 0 {
		return nil, errors.New("peer has no URL")
	}
	return nil, errors.Join(errs...)
}

func (t *Transport) dialOne(ctx context.Context, raw string, h hello) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	return handshake(ctx, t.cfg.Dial, raw, h)
}

// handshake dials a URL and exchanges the hello. ctx must have a deadline.
func handshake(ctx context.Context, dial func(context.Context, string) (net.Conn, error), raw string, h hello) (net.Conn, error) {
	conn, err := dial(ctx, raw)
	if err != nil {
		return nil, err
	}
	// Abort the handshake on cancellation, so that Transport.Close does not wait for the deadline.
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	deadline, _ := ctx.Deadline()
	err = conn.SetDeadline(deadline)
	if err == nil {
		_, err = conn.Write(h.encode())
	}
	if err == nil {
		err = readStatus(conn)
	}
	if err == nil {
		err = conn.SetDeadline(time.Time{})
	}
	if err != nil {
		conn.Close()
		if errors.Is(err, net.ErrClosed) || errors.Is(err, os.ErrDeadlineExceeded) {
			err = fmt.Errorf("the peer did not respond to the handshake: %w", cmp.Or(ctx.Err(), err))
		}
		return nil, pki.Explain(err) // TLS 1.3 reports a rejected certificate only now
	}
	return conn, nil
}

// FetchInfo returns the result of Handler.Info on the member at a peer URL. The caller need not be
// a member, so a joining member can use FetchInfo to learn about its cluster and its own ID. If
// dial is nil, DialURL is used.
func FetchInfo(ctx context.Context, raw string, dial func(context.Context, string) (net.Conn, error)) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	if dial == nil {
		dial = DialURL
	}
	conn, err := handshake(ctx, dial, raw, hello{kind: infoConn})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	if err := conn.SetReadDeadline(time.Now().Add(dialTimeout)); err != nil {
		return nil, err
	}
	return readFrame(bufio.NewReader(conn), nil)
}

// RequestJoin sends a join request to the member at the peer URL raw, and returns the result of
// that member's Handler.Admit. The urls argument lists the peer URLs of the joining member.
func RequestJoin(ctx context.Context, raw string, urls []string, request []byte, dial func(context.Context, string) (net.Conn, error)) ([]byte, error) {
	if dial == nil {
		dial = DialURL
	}
	dialCtx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := handshake(dialCtx, dial, raw, hello{kind: joinConn, urls: urls})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	w := bufio.NewWriter(conn)
	if err := errors.Join(writeFrame(w, request), w.Flush()); err != nil {
		return nil, err
	}
	return readFrame(bufio.NewReader(conn), nil)
}

// RejectConns closes every connection to the listeners until the returned function is called, so
// that peers do not wait for a member that is still starting.
func RejectConns(listeners []net.Listener) (stop func()) {
	return AcceptUntilStopped(listeners, func(conn net.Conn) { _ = conn.Close() })
}

// AcceptUntilStopped accepts connections and passes each one to the serve callback. Calling the
// returned function stops the accepting but leaves the listeners open.
func AcceptUntilStopped(listeners []net.Listener, serve func(net.Conn)) (stop func()) {
	var open []interface{ SetDeadline(time.Time) error }
	var wg sync.WaitGroup
	for _, l := range listeners {
		d, ok := l.(interface{ SetDeadline(time.Time) error })
		if !ok {
			continue
		}
		open = append(open, d)
		wg.Go(func() {
			for {
				conn, err := l.Accept()
				if err != nil {
					return
				}
				serve(conn)
			}
		})
	}
	return func() {
		for _, d := range open {
			_ = d.SetDeadline(time.Now()) // a broken listener fails on its next use
		}
		wg.Wait()
		for _, d := range open {
			_ = d.SetDeadline(time.Time{})
		}
	}
}

// DialURL connects to a peer URL without TLS: http://host:port or unix://path.
func DialURL(ctx context.Context, raw string) (net.Conn, error) { return dialURL(ctx, raw, nil) }

// DialTLS returns a function like DialURL that also supports https and unixs URLs. For each such
// connection, it calls the function config to get the TLS configuration.
func DialTLS(config func(host string) *tls.Config) func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, raw string) (net.Conn, error) { return dialURL(ctx, raw, config) }
}

func dialURL(ctx context.Context, raw string, config func(host string) *tls.Config) (net.Conn, error) {
	u, err := url.Parse(raw)
	if err != nil {
		return nil, err
	}
	network, addr, secure := "tcp", u.Host, false
	switch u.Scheme {
	case "http":
	case "https":
		secure = true
	case "unix", "unixs":
		network, addr, secure = "unix", u.Host+u.Path, u.Scheme == "unixs"
	default:
		return nil, fmt.Errorf("peer URL scheme %q is not supported: use http, https, unix or unixs", u.Scheme)
	}
	if secure && config == nil {
		return nil, errors.New("the peer URL requires TLS, but this member has no peer certificate: set --peer-cert-file and --peer-key-file")
	}
	var d net.Dialer
	conn, err := d.DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	conn = socket.Direct(conn)
	if !secure {
		return conn, nil
	}
	t := tls.Client(conn, config(u.Hostname()))
	if err := t.HandshakeContext(ctx); err != nil {
		conn.Close()
		return nil, pki.Explain(err)
	}
	return t, nil
}
