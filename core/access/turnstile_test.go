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
		again := reads(first) // releases the slot, and waits for it again
		if got := waits(); got != turnBytes {
			t.Fatalf("the second connection read %d bytes while holding the slot", got)
		}
		second.Close()
		if got := again(); got != turnBytes {
			t.Fatalf("the first connection read %d bytes in its second turn", got)
		}
		first.Close()
	})
}

func TestThrottlingEndsSomeReadsAfterTheLastRefusal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := throttledConn(&Turnstile{turns: make(chan struct{}, 1)})
		refuse(c)
		for i := range throttledReads {
			if got := reads(c)(); got != turnBytes {
				t.Fatalf("read %d returned %d bytes, want %d", i, got, turnBytes)
			}
		}
		if got := reads(c)(); got != 2*turnBytes {
			t.Fatalf("read %d bytes, want an unthrottled read", got)
		}
	})
}

func TestRefusalsAreLimitedInRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const turns, perTurn = 100, 30
		c := throttledConn(&Turnstile{turns: make(chan struct{}, 1)})
		refuse(c)
		began := time.Now()
		for range turns + 1 {
			if _, err := c.Read(make([]byte, turnBytes)); err != nil {
				t.Fatal(err)
			}
			for range perTurn {
				refuse(c)
			}
		}
		if took, want := time.Since(began), (turns*perTurn+1)*refusalTime; took != want {
			t.Errorf("%d refusals took %v, want %v", turns*perTurn+1, took, want)
		}
		c.Close()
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
