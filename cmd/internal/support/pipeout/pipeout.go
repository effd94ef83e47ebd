// Package pipeout writes records to a pipe, and finds out which of them its reader has taken.
//
// A write succeeds as soon as the kernel has buffered it, and a reader such as head(1) takes all
// that is buffered even if it uses one line. A [Writer] therefore keeps one record in the pipe at a
// time. It cannot see what becomes of a record that has been read.
//
// Only Linux is supported, where the writing end can ask how many bytes are unread. A Unix stream
// socket counts as a pipe, because Node.js and ksh use one in its place. It reports only an upper
// bound of the unread bytes, and discards them when it is closed.
package pipeout

import (
	"bytes"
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

var (
	// ErrClosed means that the reader has closed the pipe between two records.
	ErrClosed = errors.New("the pipe's reader has gone")
	// ErrPartlyRead means that the reader has closed the pipe within the first unread record, as it
	// may do each time. A socket hides most partial reads, so there it is enough that the reader has
	// left the very first record.
	ErrPartlyRead = errors.New("the reader closed the pipe before it had read the whole value")
)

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

// A Writer sends records to a pipe. It is not safe for concurrent use. A record counts as taken even
// if the reader leaves the newlines at its end, as the shell's read does with all but one.
//
// Other processes may write to the same pipe. Their bytes can make a record count as read later
// than it was, but never earlier.
type Writer struct {
	file    *os.File // a duplicate, because Go ends the process if a write to descriptor 1 gets EPIPE
	fd      int      // of file, whose Fd method may change the mode that the duplicates share
	socket  bool
	timeout time.Duration

	buffered int64     // bytes in the pipe at the last look, plus those written since
	consumed int64     // a lower bound of the bytes that have left the pipe
	unread   []span    // the records that have not been taken
	failed   bool      // a write has failed
	idle     time.Time // since when the reader has left the buffered bytes alone
}

// A span holds the values of Writer.consumed at which a record is next, and has been taken.
type span struct{ start, end int64 }

// Open returns a Writer for out, or nil if out is not a pipe whose reader can be observed.
//
// If timeout is not 0, [Writer.Send] does not wait for a reader that has taken nothing for so long.
// Such a reader may be waiting for this process to exit.
func Open(out io.Writer, timeout time.Duration) (*Writer, error) {
	f, ok := out.(*os.File)
	if !ok {
		return nil, nil
	}
	fd, socket, err := duplicatePipe(f)
	if err != nil {
		return nil, fmt.Errorf("cannot observe the pipe %s: %w", f.Name(), err)
	}
	if fd < 0 {
		return nil, nil
	}
	return &Writer{file: os.NewFile(uintptr(fd), f.Name()), fd: fd, socket: socket, timeout: timeout}, nil
}

// Close releases the Writer's descriptor. The file that was passed to Open stays open.
func (w *Writer) Close() { w.file.Close() }

// Unread returns how many of the last records the reader has not taken completely. That includes a
// record that Send has failed to write.
func (w *Writer) Unread() int {
	if len(w.unread) > 0 {
		_ = w.observe() // on failure, the records still count as unread
	}
	return len(w.unread)
}

// Send writes a record, and returns nil when the reader has taken it or the timeout has passed. It
// returns [ErrClosed] or [ErrPartlyRead] if the reader goes first, and the cause of ctx a second
// after ctx has ended. After an error, Send must not be called again.
func (w *Writer) Send(ctx context.Context, record []byte) error {
	// A record of newlines alone needs a reader too.
	needed := min(max(len(bytes.TrimRight(record, "\n")), 1), len(record))
	if !w.socket || len(record) <= needed+1 {
		return w.send(ctx, record, needed)
	}

	// A socket would not show that only newlines are left, so those after the first follow later.
	if err := w.send(ctx, record[:needed+1], needed); err != nil {
		return err
	}
	n, _ := w.write(ctx, record[needed+1:]) // the next Send meets the error too
	w.buffered += int64(n)
	return nil
}

// send is like Send, for a record that is taken once its first needed bytes are.
func (w *Writer) send(ctx context.Context, record []byte, needed int) error {
	if w.buffered == 0 {
		w.idle = time.Now()
	}
	n, err := w.write(ctx, record)
	w.buffered += int64(n)
	w.failed = w.failed || err != nil
	err = cmp.Or(err, w.observe())

	written := w.consumed + w.buffered
	start := written - int64(n)
	if err != nil {
		w.unread = append(w.unread, span{start, math.MaxInt64})
		if errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET) {
			return w.closedError()
		}
		return err
	}
	w.unread = append(w.unread, span{start, start + int64(needed)})
	return w.await(ctx, written)
}

// closedError returns the error for a reader that has gone and left records.
func (w *Writer) closedError() error {
	start := w.unread[0].start
	if w.consumed > start || (w.socket && start == 0 && w.buffered > 0) {
		return ErrPartlyRead
	}
	return ErrClosed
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

// await waits until the reader has taken all that was written, or the timeout has passed. Only a
// reader that has gone, or is no longer waited for, may leave the last newlines.
func (w *Writer) await(ctx context.Context, written int64) error {
	var stopped time.Time
	for began, pause := time.Now(), time.Duration(0); ; pause = min(max(time.Since(began)/16, minPause), maxPause) {
		// Count the bytes afterwards: a reader may take the last record and exit at once.
		closed, err := awaitClose(w.fd, pause)
		if err = cmp.Or(err, w.observe()); err != nil {
			return err
		}

		switch {
		case w.consumed >= written, len(w.unread) == 0 && (closed || ctx.Err() != nil):
			return nil
		case ctx.Err() == nil && closed:
			return w.closedError()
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
	n, err := w.count()
	if err != nil {
		return fmt.Errorf("cannot count the unread bytes of %s: %w", w.file.Name(), err)
	}
	if n < w.buffered {
		w.consumed += w.buffered - n
		w.idle = time.Now()
	}
	w.buffered = n

	for len(w.unread) > 0 && w.unread[0].end <= w.consumed {
		w.unread = w.unread[1:]
	}
	return nil
}

// count returns the number of unread bytes or, for a socket, an upper bound.
func (w *Writer) count() (int64, error) {
	switch {
	case !w.socket:
		return unreadBytes(w.fd)
	case w.failed: // the write may have cleared the sign that bytes were discarded
		return w.buffered, nil
	}
	n, err := unreadSocketBytes(w.fd)
	return min(n, w.buffered), err
}
