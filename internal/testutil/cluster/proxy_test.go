package cluster

import (
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"time"
)

// startEcho returns the address of a server that sends back what it receives.
func startEcho(t *testing.T) string {
	l, err := net.Listen("tcp", Loopback+":0")
	check(t, err)
	t.Cleanup(func() { l.Close() })
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			go func() {
				io.Copy(conn, conn)
				conn.Close()
			}()
		}
	}()
	return l.Addr().String()
}

// sendByte opens a connection through the proxy and sends one byte.
func sendByte(t *testing.T, p *Proxy) net.Conn {
	conn, err := net.Dial("tcp", p.Endpoints[0])
	check(t, err)
	t.Cleanup(func() { conn.Close() })
	conn.Write([]byte{1})
	return conn
}

func readByte(conn net.Conn, timeout time.Duration) error {
	conn.SetReadDeadline(time.Now().Add(timeout))
	_, err := conn.Read(make([]byte, 1))
	return err
}

func TestProxyStallsAndBreaksConnections(t *testing.T) {
	p := StartProxy(t, startEcho(t))
	requireBroken := func(what string, conn net.Conn) {
		t.Helper()
		if err := readByte(conn, time.Minute); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("after %s, a read returned %v", what, err)
		}
	}
	for _, d := range []Direction{Requests, Responses, Both} {
		p.Stall(d)
		conn := sendByte(t, p)
		if err := readByte(conn, 20*time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("during a stall of direction %d, a read returned %v", d, err)
		}
		p.Resume()
		check(t, readByte(conn, time.Minute))
	}
	for what, fault := range map[string]func(){"Cut": p.Cut, "HalfClose": p.HalfClose, "Disconnect": p.Disconnect} {
		p.Connect()
		conn := sendByte(t, p)
		check(t, readByte(conn, time.Minute))
		fault()
		requireBroken(what, conn)
	}
	p.Disconnect()
	requireBroken("connecting to a disconnected proxy", sendByte(t, p))
}

func TestProxyDelaysTheHandshakeAndBothDirections(t *testing.T) {
	const delay = 10 * time.Millisecond
	p := NewProxy(delay)
	defer p.Close()
	check(t, p.Forward(Loopback+":0", startEcho(t)))
	began := time.Now()
	check(t, readByte(sendByte(t, p), time.Minute))
	if took := time.Since(began); took < 4*delay {
		t.Errorf("two round trips took %v, want at least %v", took, 4*delay)
	}
}
