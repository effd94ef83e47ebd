package pipeout

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/must"
)

func TestFilesDevicesAndDatagramsAreNotObserved(t *testing.T) {
	file := must.Have(os.Create(filepath.Join(t.TempDir(), "out")))(t)
	device := must.Have(os.OpenFile(os.DevNull, os.O_WRONLY, 0))(t)
	pair := must.Have(syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_DGRAM, 0))(t)
	defer syscall.Close(pair[1])
	for _, f := range []*os.File{file, device, os.NewFile(uintptr(pair[0]), "socket")} {
		if w, err := Open(f, 0); w != nil || err != nil {
			t.Errorf("%s: got %v, %v; want neither a writer nor an error", f.Name(), w, err)
		}
		f.Close()
	}
}

func TestBytesOfOtherWritersAreNotTakenForRecords(t *testing.T) {
	reading, writing, err := os.Pipe()
	must.Do(t, err)
	defer writing.Close()
	w := must.Have(Open(writing, time.Nanosecond))(t)
	defer w.Close()
	send := func(record string, unread int) {
		t.Helper()
		if err := w.Send(t.Context(), []byte(record)); err != nil || w.Unread() != unread {
			t.Fatalf("after %q: %v, and %d records are unread; want %d", record, err, w.Unread(), unread)
		}
	}
	read := func(n int) { must.Have(io.ReadFull(reading, make([]byte, n)))(t) }

	must.Have(writing.WriteString("foreign\n"))(t)
	send("a\n", 1)
	read(len("foreign\n"))
	send("b\n", 2)
	must.Have(writing.WriteString("foreign\n"))(t)
	send("c\n", 3)
	read(len("a\nb\n"))
	send("d\n", 2)

	reading.Close()
	if err := w.Send(t.Context(), []byte("e\n")); !errors.Is(err, ErrClosed) || w.Unread() != 3 {
		t.Errorf("got %v with %d unread records; want ErrClosed and 3", err, w.Unread())
	}
}
