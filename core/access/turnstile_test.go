package access

import (
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// endless is a connection that always has data to read.
type endless struct{ net.Conn }

func (endless) Read(b []byte) (int, error) { return len(b), nil }
func (endless) Close() error               { return nil }
func (endless) RemoteAddr() net.Addr       { return &net.TCPAddr{} }

func throttledConn(s *Turnstile) *Conn {
	return &Conn{Conn: endless{}, turnstile: s, closed: make(chan struct{})}
}

// reads starts a Read. The returned function reports the bytes read, or -1 while the Read blocks.
func reads(c *Conn) func() int {
	n := make(chan int, 1)
	go func() {
		b := make([]byte, 2*turnBytes)
		got, _ := c.Read(b)
		n <- got
	}()
	return func() int {
		synctest.Wait()
		select {
		case got := <-n:
			return got
		default:
			return -1
		}
	}
}

func refuse(c *Conn) {
	c.RemoteAddr().(Addr).Conn.Refused()
}

func TestRefusedConnectionsReadOneAfterAnotherAndOthersDoNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Turnstile{turns: make(chan struct{}, 1)}
		first, second, bystander := throttledConn(s), throttledConn(s), throttledConn(s)
		refuse(first)
		refuse(second)
		if got := reads(first)(); got != turnBytes {
			t.Fatalf("the first connection read %d bytes, want %d", got, turnBytes)
		}
		waits := reads(second)
		if got := waits(); got != -1 {
			t.Fatalf("the second connection read %d bytes while the first held the slot", got)
		}
		if got := reads(bystander)(); got != 2*turnBytes {
			t.Fatalf("one that was not refused read %d bytes", got)
		}
		// This read is not throttled, because none of the connection's requests was rejected since
		// its last read.
		if got := reads(first)(); got != 2*turnBytes {
			t.Fatalf("the first connection read %d bytes after releasing the slot", got)
		}
		if got := waits(); got != turnBytes {
			t.Fatalf("the second connection read %d bytes while holding the slot", got)
		}
		second.Close()
	})
}

func TestSlotIsReleasedOnCloseOrTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Turnstile{turns: make(chan struct{}, 1)}
		stuck, next, closing, last := throttledConn(s), throttledConn(s), throttledConn(s), throttledConn(s)
		for _, c := range []*Conn{stuck, next, closing, last} {
			refuse(c)
		}
		if got := reads(stuck)(); got != turnBytes {
			t.Fatalf("read %d bytes", got)
		}
		begins := reads(next)
		if got := begins(); got != -1 {
			t.Fatalf("read %d bytes while another connection held the slot", got)
		}
		<-time.After(longestTurn)
		if got := begins(); got != turnBytes {
			t.Fatalf("read %d bytes after the other connection's slot was released", got)
		}
		waits := reads(closing)
		if got := waits(); got != -1 {
			t.Fatalf("read %d bytes while another connection held the slot", got)
		}
		closing.Close()
		if got := waits(); got == -1 {
			t.Fatal("a closed connection waits on")
		}
		next.Close()
		if got := reads(last)(); got != turnBytes {
			t.Fatalf("read %d bytes when the one before was closed", got)
		}
		// The slot of this connection has expired, so closing the connection must not release
		// another connection's slot.
		stuck.Close()
		if len(s.turns) != 1 {
			t.Fatalf("%d slots are held, want only that of the last connection", len(s.turns))
		}
		last.Close()
		if len(s.turns) != 0 {
			t.Fatalf("%d slots are held after all connections were closed", len(s.turns))
		}
	})
}
