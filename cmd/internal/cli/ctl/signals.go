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
)

const (
	// repeatTime is how long further signals count as part of the first. timeout(1) sends two.
	repeatTime = 250 * time.Millisecond
	// hangUpTime is how long after SIGHUP a terminal may take to close. A shell signals its jobs first.
	hangUpTime = 2 * time.Second
)

// interruptible returns a context that SIGINT, SIGTERM or SIGQUIT cancels; see cancelOn.
func (v *invocation) interruptible(ctx context.Context) (_ context.Context, stop func()) {
	return cancelOn(ctx, syscall.SIGINT, syscall.SIGTERM, syscall.SIGQUIT)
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
	r := &signalRouter{relay: proctree.NewRelay(nil, forwarded...)}
	p.router = r

	done, onTerminal := make(chan struct{}), hasTerminal()
	var routing sync.WaitGroup
	routing.Go(func() { r.run(done, onTerminal && !r.relay.Nohup, interrupt) })
	return ctx, func() {
		close(done)
		routing.Wait()
		r.relay.Stop()
		stopCatching()
		interrupt(nil)
	}
}

// A signalRouter passes the signals that do not stop a job to the job that is running.
type signalRouter struct {
	relay *proctree.Relay
	job   atomic.Pointer[chan syscall.Signal] // nil while no job runs
}

// attach returns the signals for a job, until detach is called.
func (r *signalRouter) attach() (_ <-chan syscall.Signal, detach func()) {
	signals := make(chan syscall.Signal, 16)
	r.job.Store(&signals)
	return signals, func() { r.job.Store(nil) }
}

// run routes signals until done is closed. While no job runs, SIGQUIT counts as SIGTERM, and the
// others are dropped, so that a reload of all hosts spares those that wait.
func (r *signalRouter) run(done <-chan struct{}, endsWithTerminal bool, interrupt context.CancelCauseFunc) {
	exitIfHungUp := func() {
		if endsWithTerminal && !hasTerminal() {
			os.Exit(128 + int(syscall.SIGHUP)) // the guard kills the job
		}
	}

	var checkAgain <-chan time.Time
	for {
		select {
		case <-done:
			return
		case <-checkAgain:
			exitIfHungUp()
		case received := <-r.relay.C:
			s, _ := received.(syscall.Signal)
			if s == syscall.SIGHUP {
				exitIfHungUp()
				checkAgain = time.After(hangUpTime)
			}
			if job := r.job.Load(); job != nil {
				select {
				case *job <- s:
				default: // the job is ending
				}
			} else if s == syscall.SIGQUIT {
				interrupt(signaled{syscall.SIGTERM})
			}
		}
	}
}

func hasTerminal() bool {
	tty, err := os.Open("/dev/tty")
	return err == nil && tty.Close() == nil
}
