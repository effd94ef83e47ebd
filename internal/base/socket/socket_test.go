package socket

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"testing"
	"time"
)

func pair(t *testing.T) (dialled, accepted net.Conn) {
	t.Helper()
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if dialled, err = net.Dial("tcp", l.Addr().String()); err != nil {
		t.Fatal(err)
	}
	if accepted, err = (Listener{l}).Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { dialled.Close(); accepted.Close() })
	return Direct(dialled), Buffered(accepted)
}

// The writer first fills the socket, so that writes are partial and it must resume from the
// returned counts.
func TestBytesArriveWholeWhateverTheSizesOfReadsAndWrites(t *testing.T) {
	w, r := pair(t)
	sent := make([]byte, 24<<20)
	rand.NewChaCha8([32]byte{}).Read(sent)
	rest, sizes := sent, rand.New(rand.NewPCG(1, 1))
	write := func(most int) (err error) {
		for n := 0; len(rest) > 0 && err == nil; rest = rest[n:] {
			n, err = w.Write(rest[:min(len(rest), sizes.IntN(most))])
		}
		return err
	}
	w.SetWriteDeadline(time.Now().Add(100 * time.Millisecond))
	if err := write(16 << 10); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("writing to a full socket: %v", err)
	}
	w.SetWriteDeadline(time.Time{})
	go func() {
		write(20 << 10)
		w.Close()
	}()
	var got []byte
	var err error
	for buf, n, sizes := make([]byte, 64<<10), 0, rand.New(rand.NewPCG(2, 2)); err == nil; got = append(got, buf[:n]...) {
		n, err = r.Read(buf[:sizes.IntN(1<<sizes.IntN(17))])
	}
	if !errors.Is(err, io.EOF) || !bytes.Equal(got, sent) {
		t.Errorf("%d bytes of %d, then %v", len(got), len(sent), err)
	}
	if r.(*buffered).large != nil {
		t.Error("the large buffer was not released")
	}
}

func TestDeadlinesAndCloseEndARead(t *testing.T) {
	w, r := pair(t)
	buf := make([]byte, 1)
	r.SetReadDeadline(time.Now().Add(time.Millisecond))
	if _, err := r.Read(buf); !os.IsTimeout(err) {
		t.Errorf("after the deadline: %v", err)
	}
	r.SetReadDeadline(time.Time{})
	w.Write([]byte("x"))
	if n, err := r.Read(buf); n != 1 || err != nil {
		t.Errorf("without a deadline again: %d, %v", n, err)
	}
	go r.Close()
	if _, err := r.Read(buf); !errors.Is(err, net.ErrClosed) {
		t.Errorf("after Close: %v", err)
	}
}
