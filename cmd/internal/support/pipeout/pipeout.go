// Package pipeout writes records to a pipe, and finds out which of them its reader has taken.
//
// A write succeeds as soon as the kernel has buffered it, and a reader such as head(1) takes all
// that is buffered even if it uses one line. A [Writer] therefore keeps one record in the pipe at a
// time. It cannot see what becomes of a record that has been read.
//
// Only Linux is supported, where the writing end can ask how many bytes are unread.
package pipeout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"syscall"
	"time"
)

// ErrClosed means that the reader has closed the pipe without taking all of a record.
var ErrClosed = errors.New("the pipe's reader has gone")

const (
	// stopTime is how long the reader may still take a record after the context has ended. A
	// reader that keeps up thus gets no record twice after a clean stop.
	stopTime = time.Second
	// atomicSize is PIPE_BUF: a record of this size always fits into an empty pipe.
	atomicSize = 4096

	// The kernel does not report that a pipe has become empty, so the writer polls. It pauses for a
	// sixteenth of the time that it has waited, within these limits.
	minPause, maxPause = 10 * time.Microsecond, 50 * time.Millisecond
)

// A Writer sends records to a pipe. It is not safe for concurrent use.
//
// Other processes may write to the same pipe. Their bytes can make a record count as read later
// than it was, but never earlier.
type Writer struct {
	file    *os.File // a duplicate, because Go ends the process if a write to descriptor 1 gets EPIPE
	fd      int      // of file, whose Fd method may change the mode that the duplicates share
	timeout time.Duration

	buffered int64     // bytes in the pipe at the last look, plus those written since
	consumed int64     // a lower bound of the bytes that have left the pipe
	ends     []int64   // for each unread record, the value of consumed at which it has been read
	idle     time.Time // since when the reader has left the buffered bytes alone
}

// Open returns a Writer for out, or nil if out is not a pipe whose reader can be observed.
//
// If timeout is not 0, [Writer.Send] does not wait for a reader that has taken nothing for so long.
// Such a reader may be waiting for this process to exit.
func Open(out io.Writer, timeout time.Duration) (*Writer, error) {
	f, ok := out.(*os.File)
	if !ok {
		return nil, nil
	}
	fd, ok, err := duplicatePipe(f)
	if err != nil {
		return nil, fmt.Errorf("cannot observe the pipe %s: %w", f.Name(), err)
	}
	if !ok {
		return nil, nil
	}
	return &Writer{file: os.NewFile(uintptr(fd), f.Name()), fd: fd, timeout: timeout}, nil
}

// Close releases the Writer's descriptor. The file that was passed to Open stays open.
func (w *Writer) Close() { w.file.Close() }

// Unread returns how many of the last records the reader has not taken completely. That includes a
// record that Send has failed to write.
func (w *Writer) Unread() int {
	if len(w.ends) > 0 {
		_ = w.observe() // on failure, the records still count as unread
	}
	return len(w.ends)
}

// Send writes a record, and returns nil when the reader has taken it or the timeout has passed. It
// returns [ErrClosed] if the reader goes first, and the cause of ctx a second after ctx has ended.
// After an error, Send must not be called again.
func (w *Writer) Send(ctx context.Context, record []byte) error {
	if w.buffered == 0 {
		w.idle = time.Now()
	}
	n, err := w.write(ctx, record)
	w.buffered += int64(n)
	if err = cmp.Or(err, w.observe()); err != nil {
		w.ends = append(w.ends, math.MaxInt64)
		if errors.Is(err, syscall.EPIPE) {
			return ErrClosed
		}
		return err
	}

	w.ends = append(w.ends, w.consumed+w.buffered)
	return w.await(ctx)
}

// write writes a record, which blocks while the pipe is full. The descriptor's mode is shared with
// other processes and must stay, so a write that is given up continues in the background.
func (w *Writer) write(ctx context.Context, record []byte) (int, error) {
	if w.buffered == 0 && len(record) <= atomicSize && hasRoom(w.fd) {
		return w.file.Write(record)
	}

	var n int
	done := make(chan error, 1)
	go func() {
		var err error
		n, err = w.file.Write(record)
		done <- err
	}()
	select {
	case err := <-done:
		return n, err
	case <-ctx.Done():
	}
	select {
	case err := <-done:
		return n, err
	case <-time.After(stopTime):
		return 0, context.Cause(ctx)
	}
}

// await waits until the reader has taken all records, or the timeout has passed.
func (w *Writer) await(ctx context.Context) error {
	var stopped time.Time
	for began, pause := time.Now(), time.Duration(0); ; pause = min(max(time.Since(began)/16, minPause), maxPause) {
		// Count the bytes afterwards: a reader may take the last record and exit at once.
		closed, err := awaitClose(w.fd, pause)
		if err = cmp.Or(err, w.observe()); err != nil {
			return err
		}

		switch {
		case len(w.ends) == 0:
			return nil
		case ctx.Err() == nil && closed:
			return ErrClosed
		case ctx.Err() == nil:
			if w.timeout > 0 && time.Since(w.idle) >= w.timeout {
				return nil
			}
		case stopped.IsZero():
			stopped = time.Now()
		case closed || time.Since(stopped) >= stopTime:
			return context.Cause(ctx)
		}
	}
}

// observe counts the bytes in the pipe, and forgets the records that have left it.
func (w *Writer) observe() error {
	n, err := unreadBytes(w.fd)
	if err != nil {
		return fmt.Errorf("cannot count the unread bytes of %s: %w", w.file.Name(), err)
	}
	if n < w.buffered {
		w.consumed += w.buffered - n
		w.idle = time.Now()
	}
	w.buffered = n

	for len(w.ends) > 0 && w.ends[0] <= w.consumed {
		w.ends = w.ends[1:]
	}
	return nil
}
