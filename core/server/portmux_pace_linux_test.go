package server

import (
	"crypto/tls"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/slot"
)

// clientHello returns the first flight of a TLS handshake.
func clientHello(t *testing.T) []byte {
	t.Helper()
	near, far := net.Pipe()
	done := make(chan error)
	go func() { done <- tls.Client(near, &tls.Config{ServerName: "localhost"}).HandshakeContext(t.Context()) }()
	hello := make([]byte, 16<<10)
	n, err := far.Read(hello)
	far.Close()
	<-done
	if err != nil {
		t.Fatal(err)
	}
	return hello[:n]
}

func TestHandshakesTakeTurns(t *testing.T) {
	slot.Parallel(t)
	cfg, _ := testConfig(t)
	cfg.ListenClientURLs, cfg.TLS = []string{"https://127.0.0.1:0"}, certificates(t)
	s, hello := openReady(t, cfg), clientHello(t)
	const busy, other = "127.0.0.1", "127.0.0.2"
	send := func(host string, first []byte) *net.TCPConn {
		d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(host)}}
		c, err := d.DialContext(t.Context(), "tcp", s.listeners.client[0].Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		if err := c.SetDeadline(time.Now().Add(time.Minute)); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Write(first); err != nil {
			t.Fatal(err)
		}
		return c.(*net.TCPConn)
	}
	greet := func(host string) *net.TCPConn { return send(host, hello) }
	answered := func(c net.Conn) bool {
		var first [1]byte
		_, err := io.ReadFull(c, first[:])
		return err == nil && first[0] == tlsRecord
	}

	// A ClientHello may span several records.
	record := func(b []byte) []byte {
		return slices.Concat(hello[:3], binary.BigEndian.AppendUint16(nil, uint16(len(b))), b)
	}
	head, tail := record(hello[5:50]), record(hello[50:])
	for i := range 2 * handshakeTurns() {
		send(busy, hello[:50])
		send(busy, head)
		if !answered(greet(busy)) {
			t.Fatalf("no answer while %d clients stall in their handshakes", 3*i+2)
		}
	}
	if !answered(send(busy, slices.Concat(head, tail))) {
		t.Error("no answer to a ClientHello in two records")
	}

	var leave func()
	for range handshakeTurns() {
		var err error
		if leave, err = s.mux.handshakes.Enter(t.Context(), busy); err != nil {
			t.Fatal(err)
		}
	}
	gone, patient := greet(busy), greet(busy)
	if err := gone.CloseWrite(); err != nil {
		t.Fatal(err)
	}
	if !answered(greet(other)) {
		t.Error("a host got no answer while another host held all turns")
	}
	leave()
	if answered(gone) {
		t.Error("the member computed a handshake for a client that had left")
	}
	if !answered(patient) {
		t.Error("a waiting client did not get the free turn")
	}
}
