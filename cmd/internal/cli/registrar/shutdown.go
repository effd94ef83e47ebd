package registrar

import (
	"context"
	"log/slog"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/musterhq/muster/cmd/internal/support/proctree"
	"github.com/musterhq/muster/internal/process/systemd"
	"github.com/musterhq/muster/internal/protocol/removal"
	lib "github.com/musterhq/muster/registrar"
)

// hurryTimeout bounds deregistration after a second signal.
const hurryTimeout = time.Second

// A shutdown drains the services, stops the command and deregisters.
type shutdown struct {
	reg     *lib.Registrar
	cmd     *child
	policy  stopPolicy
	signals <-chan os.Signal
	logger  *slog.Logger
	timeout time.Duration
}

// isRequest reports whether s requests a stop.
func (l *shutdown) isRequest(s os.Signal) bool {
	return !isResize(s) && (l.policy.isRequest(s) || l.policy.stopsOn(s, l.cmd))
}

// isResize reports whether s may come from a terminal, which signals only its foreground group.
func isResize(s os.Signal) bool { return s == syscall.SIGWINCH && proctree.InForeground() }

// forward passes a signal that is no request on to the command, unless it is a resize that the
// command would take for one.
func (l *shutdown) forward(s syscall.Signal) {
	if !isResize(s) || !l.policy.stopsOn(s, l.cmd) {
		l.cmd.signal(s)
	}
}

// signalLag is how long after the command's exit a stop signal still explains that exit.
const signalLag = 250 * time.Millisecond

// isRequested reports whether the command, which has just exited, was told to stop. A service
// manager signals all processes of a unit, and the command may react first.
func (l *shutdown) isRequested(ctx context.Context) bool {
	timeout := time.After(signalLag)
	for {
		select {
		case sig := <-l.signals:
			if l.isRequest(sig) {
				return true
			}
		case <-timeout:
			return ctx.Err() != nil || systemd.ShuttingDown(ctx)
		}
	}
}

// run performs the shutdown. A second stop signal skips the drain delay, and a third kills the command.
func (l *shutdown) run(ctx context.Context, sig syscall.Signal) error {
	l.logger.Info("draining", "signal", sig.String())
	if l.cmd == nil {
		systemd.Notify(l.logger, systemd.Stopping)
	}
	dctx, hurry := context.WithCancel(ctx)
	defer hurry()
	hurried := make(chan struct{})
	stopWatching := make(chan struct{})
	var wg sync.WaitGroup
	defer wg.Wait()
	defer close(stopWatching)
	wg.Go(func() {
		n := 0
		for {
			select {
			case s := <-l.signals:
				again, isSignal := s.(syscall.Signal)
				switch {
				case l.isRequest(s):
					switch n++; n {
					case 1:
						hurry()
						close(hurried)
					case 2:
						if l.cmd == nil {
							os.Exit(1) // third signal: skip deregistration
						}
						l.cmd.signal(syscall.SIGKILL)
					default:
						os.Exit(1)
					}
				case isSignal && l.cmd != nil && again != syscall.SIGCHLD:
					l.forward(again)
				}
			case <-exited(l.cmd):
				hurry() // the command has exited, so skip the drain delay
				return
			case <-stopWatching:
				return
			}
		}
	})
	if err := l.drain(dctx); err != nil && dctx.Err() == nil {
		l.logger.Warn("cannot drain the services; continuing the shutdown", "error", err)
	}
	if l.cmd != nil {
		awaitOthers := l.stopCommand(sig)
		wg.Wait() // the goroutine must not take the signal that ends the wait
		defer awaitOthers()
	}
	timeout := l.timeout
	select {
	case <-hurried:
		timeout = hurryTimeout
	default:
	}
	return l.finish(ctx, removal.Deregistered, timeout)
}

// finish deregisters the services and returns the command's exit error.
func (l *shutdown) finish(ctx context.Context, cause removal.Cause, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := l.reg.CloseBecause(ctx, cause); err != nil {
		l.logger.Warn("cannot deregister the services; they will be removed when their lease expires", "error", err)
	} else {
		l.logger.Info("deregistered")
	}
	if l.cmd != nil {
		return l.cmd.exitError()
	}
	return nil
}

// stopCommand returns when the command has exited, and kills its group at the timeout. The returned
// function waits for its other processes, because a wrapper may exit while its program is still
// finishing requests.
func (l *shutdown) stopCommand(sig syscall.Signal) (awaitOthers func()) {
	deadline := time.Now().Add(l.timeout)
	s := &stopper{cmd: l.cmd, policy: l.policy, received: sig}
	if s.stop(l.timeout) {
		return func() { l.await(s, deadline) }
	}

	message := "command didn't stop in time; killing it"
	if l.policy.mode == killMixed {
		message += "; with --kill-mode mixed, it must stop its children itself"
	}
	l.logger.Warn(message, "timeout", l.timeout)
	l.cmd.signal(syscall.SIGKILL)
	<-l.cmd.done
	return func() {}
}

// stopOthers stops the processes that the sidecar's exit would kill, after the command has exited
// by itself.
func (l *shutdown) stopOthers() {
	s := &stopper{cmd: l.cmd}
	s.terminate(othersOfPID1())
	l.await(s, time.Now().Add(l.timeout))
}

// await continues the stop until the signalled processes have exited, the deadline, or a request to
// stop.
func (l *shutdown) await(s *stopper, deadline time.Time) {
	defer s.signalRest()
	if names := s.remaining(); len(names) > 0 {
		l.logger.Info("waiting for the command's other processes to stop", "processes", names)
	}

	for timeout := time.After(time.Until(deadline)); len(s.remaining()) > 0; {
		select {
		case sig := <-l.signals:
			if l.isRequest(sig) {
				return
			}
		case <-timeout:
			l.logger.Warn("the command's other processes didn't stop in time; make them exit on the stop signal, "+
				"or raise --stop-timeout if they were finishing requests",
				"processes", s.remaining(), "timeout", l.timeout)
			return
		case <-time.After(stopPoll):
			s.advance()
		}
	}
}
