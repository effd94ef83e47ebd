package ctl

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/musterhq/muster/cmd/internal/support/proctree"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/sdk"
)

const (
	// repeatTime is how long further signals count as part of the first. timeout(1) sends two.
	repeatTime = 250 * time.Millisecond
	// hangUpTime is how long after SIGHUP a terminal may take to close. A shell signals its jobs first.
	hangUpTime = 2 * time.Second
	// finishTime is how long a write may go on after a signal, so that its outcome can be printed.
	finishTime = time.Second
)

// interruptible returns a context that SIGINT, SIGTERM or SIGQUIT cancels; see cancelOn.
func (v *invocation) interruptible(ctx context.Context) (_ context.Context, stop func()) {
	return cancelOn(ctx, syscall.SIGINT, syscall.SIGTERM, syscall.SIGQUIT)
}

// finishWrite calls write, which prints what it has stored. A signal ends the context stopping at
// once, and ctx after finishTime, so that the request in flight can still get its response. An
// unknown outcome is reported even after a signal.
func (v *invocation) finishWrite(ctx context.Context, write func(ctx, stopping context.Context) error) error {
	stopping, stop := v.interruptible(ctx)
	defer stop()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(stopping, func() {
		retry.Sleep(ctx, finishTime)
		cancel()
	})()

	err := write(ctx, stopping)
	if errors.Is(err, sdk.ErrUnknownOutcome) {
		return err
	}
	return interruption(stopping, err)
}

// cancelOn returns a context that the given signals cancel. The context's cause is then an error of
// type signaled, in which all but SIGINT count as SIGTERM. A second signal, after repeatTime,
// terminates the process.
func cancelOn(ctx context.Context, stops ...os.Signal) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, stops...)
	var watcher sync.WaitGroup
	watcher.Go(func() {
		select {
		case s := <-signals:
			time.AfterFunc(repeatTime, func() { signal.Stop(signals) })
			cause := signaled{syscall.SIGTERM}
			if s == syscall.SIGINT {
				cause.signal = syscall.SIGINT
			}
			cancel(cause)
		case <-ctx.Done():
		}
	})
	return ctx, func() {
		if !errors.As(context.Cause(ctx), new(signaled)) {
			signal.Stop(signals)
		}
		cancel(nil)
		watcher.Wait()
	}
}

// interruption returns the signal that ended ctx if there is one, and otherwise err.
func interruption(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); err != nil && errors.As(cause, new(signaled)) {
		return cause
	}
	return err
}

// stops returns the signals that stop a running job. SIGQUIT is one only for a worker: it is how
// some container images are stopped, but a daemon may answer it with a thread dump.
func (p *signalPolicy) stops() []os.Signal {
	if p.worker {
		return []os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGQUIT}
	}
	return []os.Signal{syscall.SIGINT, syscall.SIGTERM}
}

// catch is like interruptible, for a subcommand that runs command as its job, if there is one.
func (p *signalPolicy) catch(ctx context.Context, command []string) (_ context.Context, stop func()) {
	if len(command) == 0 {
		stops := append(p.stops(), syscall.SIGQUIT)
		if !signal.Ignored(syscall.SIGHUP) {
			stops = append(stops, syscall.SIGHUP)
		}
		return cancelOn(ctx, stops...)
	}

	ctx, interrupt := context.WithCancelCause(ctx)
	ctx, stopCatching := cancelOn(ctx, p.stops()...)
	var forwarded []os.Signal
	if !p.worker {
		forwarded = append(forwarded, syscall.SIGQUIT)
	}
	r := &signalRouter{relay: proctree.NewRelay(nil, forwarded...), interrupt: interrupt, standby: p.standby}
	p.router, r.hangUps = r, make(chan os.Signal, 1)
	if p.worker && !r.relay.Nohup {
		signal.Notify(r.hangUps, syscall.SIGHUP)
	}

	done, onTerminal := make(chan struct{}), proctree.HasTerminal()
	var routing sync.WaitGroup
	routing.Go(func() { r.run(done, onTerminal) })
	return ctx, func() {
		close(done)
		routing.Wait()
		signal.Stop(r.hangUps)
		r.relay.Stop()
		stopCatching()
		interrupt(nil)
	}
}

// A signalRouter passes the signals that do not stop a job to the job that is running.
type signalRouter struct {
	relay     *proctree.Relay
	interrupt context.CancelCauseFunc
	standby   bool
	hangUps   chan os.Signal                      // never read; see hungUp
	job       atomic.Pointer[chan syscall.Signal] // nil while no job runs
}

// hungUp reports whether this is a worker that has received SIGHUP, other than under nohup. Unlike the
// relay's signals, that is known as soon as a job that got the same signal has exited.
func (r *signalRouter) hungUp() bool { return len(r.hangUps) > 0 }

// attach returns the signals for a job, until detach is called. SIGKILL means that the terminal has
// closed.
func (r *signalRouter) attach() (_ <-chan syscall.Signal, detach func()) {
	signals := make(chan syscall.Signal, 16)
	r.job.Store(&signals)
	return signals, func() {
		r.job.Store(nil)
		if r.hungUp() {
			r.interrupt(signaled{syscall.SIGHUP})
		}
	}
}

// run routes signals until done is closed. While no job runs, SIGQUIT counts as SIGTERM. SIGHUP then
// stops ctl too: it may mean that the user has left, although the terminal is still open, as when a
// nested shell ends.
func (r *signalRouter) run(done <-chan struct{}, onTerminal bool) {
	endIfClosed := func() {
		if onTerminal && !proctree.HasTerminal() {
			r.interrupt(signaled{syscall.SIGHUP})
			r.send(syscall.SIGKILL)
		}
	}

	var checkAgain <-chan time.Time
	for {
		select {
		case <-done:
			return
		case <-checkAgain:
			endIfClosed()
		case received := <-r.relay.C:
			s, _ := received.(syscall.Signal)
			hangUp := s == syscall.SIGHUP && !r.relay.Nohup
			if hangUp {
				endIfClosed()
				checkAgain = time.After(hangUpTime)
			}
			switch {
			case r.send(s):
			case s == syscall.SIGQUIT:
				r.interrupt(signaled{syscall.SIGTERM})
			case hangUp && !r.standby:
				r.interrupt(signaled{syscall.SIGHUP})
			}
		}
	}
}

// send passes s to the running job, and reports whether there is one.
func (r *signalRouter) send(s syscall.Signal) bool {
	job := r.job.Load()
	if job == nil {
		return false
	}
	select {
	case *job <- s:
	default: // the job is ending
	}
	return true
}
