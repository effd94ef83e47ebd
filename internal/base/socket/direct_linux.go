//go:build !race

package socket

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"unsafe"
)

// Direct wraps a TCP connection so that its reads and small writes bypass the Go scheduler's
// bookkeeping for system calls. Other kinds of connection are returned unchanged.
//
// Calls on Go's sockets never block, but package net marks each call as potentially blocking. In an
// idle process, such a call wakes the runtime's monitor thread, which then polls every 20 µs until
// the process is idle again. Direct lets that thread keep sleeping.
//
// The drawback is that the monitor thread is also what preempts goroutines. A long computation
// after an idle period may therefore keep its processor until the next timer fires. That takes at
// most one raft tick, provided that the reader wakes the ticker (see internal/base/idleticker).
func Direct(c net.Conn) net.Conn {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return c
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return c
	}
	d := &direct{TCPConn: tcp}
	d.reads.init("read", syscall.SYS_READ, raw.Read)
	d.writes.init("write", syscall.SYS_WRITE, raw.Write)
	return d
}

// directWrite is the largest write that bypasses the scheduler. Writes up to this size finish so
// quickly that handing the processor to another goroutine would not help.
const directWrite = 16 << 10

type direct struct {
	*net.TCPConn
	reads, writes direction
}

func (d *direct) Read(p []byte) (int, error) {
	d.reads.Lock()
	defer d.reads.Unlock()
	if len(p) == 0 {
		return 0, nil
	}
	n, err := d.reads.transfer(d, p)
	if n == 0 && err == nil {
		err = io.EOF
	}
	return n, err
}

func (d *direct) Write(p []byte) (done int, err error) {
	d.writes.Lock()
	defer d.writes.Unlock()
	if len(p) > directWrite {
		return d.TCPConn.Write(p)
	}
	for n := 0; done < len(p) && err == nil; done += n {
		n, err = d.writes.transfer(d, p[done:])
	}
	return done, err
}

// A direction is the read or write half of a connection. It stores the state of the call in
// progress, so that calls do not allocate.
type direction struct {
	sync.Mutex
	op    string
	poll  func(func(fd uintptr) bool) error
	try   func(fd uintptr) bool
	buf   []byte
	n     uintptr
	errno syscall.Errno
}

func (h *direction) init(op string, trap uintptr, poll func(func(uintptr) bool) error) {
	h.op, h.poll = op, poll
	h.try = func(fd uintptr) bool {
		for h.errno = syscall.EINTR; h.errno == syscall.EINTR; {
			h.n, _, h.errno = syscall.RawSyscall(trap, fd, uintptr(unsafe.Pointer(&h.buf[0])), uintptr(len(h.buf)))
		}
		return h.errno != syscall.EAGAIN
	}
}

// transfer waits until the socket is ready, and then makes one read or write system call with p. It
// retries the call after EAGAIN.
func (h *direction) transfer(c net.Conn, p []byte) (int, error) {
	h.buf = p
	err := h.poll(h.try)
	h.buf = nil
	if err == nil && h.errno == 0 {
		return int(h.n), nil
	}
	if raw, ok := errors.AsType[*net.OpError](err); ok {
		err = raw.Err
	} else if err == nil {
		err = os.NewSyscallError(h.op, h.errno)
	}
	return 0, &net.OpError{Op: h.op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: err}
}
