package h2load

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"time"
)

// Run executes a load and waits for it to finish. Cancelling ctx ends it early without an error.
// The report holds the partial results after a cancellation or a connection error.
func Run(ctx context.Context, cfg Config) (Report, error) {
	if err := cfg.setDefaults(); err != nil {
		return Report{}, err
	}
	var l load
	l.left.Store(int64(cfg.Total))
	if cfg.Total <= 0 {
		l.left.Store(1 << 62)
	}
	workers := make([]*worker, cfg.Conns)
	var wg sync.WaitGroup
	errs := make([]error, len(workers))
	for i := range workers {
		clients := cfg.Clients / cfg.Conns
		if i < cfg.Clients%cfg.Conns {
			clients++
		}
		wg.Go(func() { workers[i], errs[i] = dial(ctx, &cfg, i, clients, &l) })
	}
	wg.Wait()
	defer func() {
		for _, w := range workers {
			if w != nil {
				w.conn.Close()
			}
		}
	}()
	if err := firstOf(errs); err != nil {
		return Report{}, err
	}

	if cfg.Begin != nil {
		cfg.Begin()
	}
	start := time.Now()
	end := time.AfterFunc(cfg.durationOrForever(), func() { l.stop.Store(true) })
	defer end.Stop()
	progressed := make(chan struct{})
	watching, cancel := context.WithCancel(ctx)
	go func() {
		defer close(progressed)
		l.report(watching, cfg.Progress)
	}()
	for i, w := range workers {
		wg.Go(func() { errs[i] = w.run(ctx, start) })
	}
	wg.Wait()
	r := Report{Errors: map[string]uint64{}, Elapsed: time.Since(start)}
	if cfg.End != nil {
		cfg.End()
	}
	cancel()
	<-progressed
	for _, w := range workers {
		r.add(&w.session.stats)
	}
	return r, firstOf(errs)
}

// firstOf returns the first non-nil error, annotated with the number of failed connections if there
// are several.
func firstOf(errs []error) error {
	failed := slices.DeleteFunc(slices.Clone(errs), func(err error) bool { return err == nil })
	if len(failed) > 1 {
		return fmt.Errorf("%d of %d connections failed; first error: %w", len(failed), len(errs), failed[0])
	}
	return cmp.Or(failed...)
}

func (cfg *Config) durationOrForever() time.Duration {
	if cfg.Duration > 0 {
		return cfg.Duration
	}
	return forever
}

// report calls the function progress four times a second until ctx is done.
func (l *load) report(ctx context.Context, progress func(int64)) {
	if progress == nil {
		return
	}
	tick := time.NewTicker(250 * time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			progress(l.done.Load())
		}
	}
}

// A worker performs the network I/O of one session. Only the worker's goroutine may use that
// session.
type worker struct {
	cfg     *Config
	conn    net.Conn
	session *session
	start   time.Time
	buf     []byte
	have    int // unprocessed bytes in buf
}

// readBuffer is the size of the read buffer, enough for several maximum-size frames.
const readBuffer = 128 << 10

// dial connects and waits for the server's settings.
func dial(ctx context.Context, cfg *Config, number, clients int, l *load) (*worker, error) {
	addr := cfg.Addrs[number%len(cfg.Addrs)]
	ctx, cancel := context.WithTimeout(ctx, cfg.Timeout)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", addr, err)
	}
	if cfg.TLS != nil {
		if conn, err = secure(ctx, conn, cfg.TLS); err != nil {
			return nil, fmt.Errorf("TLS with %s: %w", addr, err)
		}
	}
	w := &worker{cfg: cfg, conn: conn, session: newSession(cfg, number, clients, l), start: time.Now(), buf: make([]byte, readBuffer)}
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })()
	for !w.session.gotSettings && err == nil {
		if err = w.flush(); err == nil {
			err = w.read()
		}
	}
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("HTTP/2 with %s: %w", addr, err)
	}
	return w, nil
}

func secure(ctx context.Context, conn net.Conn, t *tls.Config) (net.Conn, error) {
	t = t.Clone()
	t.NextProtos = []string{"h2"}
	if t.ServerName == "" {
		// The address of a connected socket always parses.
		t.ServerName, _, _ = net.SplitHostPort(conn.RemoteAddr().String())
	}
	c := tls.Client(conn, t)
	if err := c.HandshakeContext(ctx); err != nil {
		conn.Close()
		return nil, err
	}
	return c, nil
}

func (w *worker) flush() error {
	if len(w.session.out) == 0 {
		return nil
	}
	_, err := w.conn.Write(w.session.out)
	w.session.out = w.session.out[:0]
	return err
}

// read reads from the connection and feeds the session.
func (w *worker) read() error {
	n, err := w.conn.Read(w.buf[w.have:])
	w.have += n
	used, ferr := w.session.feed(w.buf[:w.have], time.Since(w.start))
	w.have = copy(w.buf, w.buf[used:w.have])
	if ferr != nil {
		return ferr
	}
	return err
}

// run makes calls until the load has stopped and all calls are answered.
func (w *worker) run(ctx context.Context, start time.Time) error {
	defer context.AfterFunc(ctx, func() { _ = w.conn.SetReadDeadline(time.Unix(1, 0)) })()
	s := w.session
	w.start = start
	var lastRead, deadline time.Duration
	for {
		now := time.Since(start)
		next, err := s.pump(now)
		if err != nil {
			return err
		}
		if err := w.flush(); err != nil {
			return w.failed(err)
		}
		if !s.waiting() && s.load.stop.Load() {
			return nil
		}
		if !s.waiting() && s.goingAway {
			return w.failed(errors.New("the server is going away (it sent GOAWAY)"))
		}
		// Setting a deadline is expensive, so the idle deadline is moved only twice per timeout
		// period.
		if wake := min(next, now+w.cfg.Timeout); wake == next || deadline < now+w.cfg.Timeout/2 {
			deadline = wake
			_ = w.conn.SetReadDeadline(start.Add(deadline))
		}
		if ctx.Err() != nil {
			return nil
		}
		switch err := w.read(); {
		case err == nil:
			lastRead = time.Since(start)
		case ctx.Err() != nil:
			return nil
		case !errors.Is(err, os.ErrDeadlineExceeded):
			return w.failed(err)
		case !s.waiting() || w.cfg.Push:
			lastRead = time.Since(start)
		case time.Since(start)-lastRead >= w.cfg.Timeout:
			return w.failed(fmt.Errorf("no answer from the server for %v", w.cfg.Timeout))
		}
	}
}

// failed counts the calls in flight as failures and adds the server's address to err.
func (w *worker) failed(err error) error {
	for range len(w.session.stream) - len(w.session.idle) {
		w.session.stats.fail("connection broke")
	}
	if errors.Is(err, io.EOF) {
		err = fmt.Errorf("the server closed the connection: %w", err)
	}
	return fmt.Errorf("%s: %w", w.conn.RemoteAddr(), err)
}
