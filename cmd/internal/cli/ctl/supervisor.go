package ctl

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"syscall"
	"time"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/support/proctree"
	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/sdk"
)

const (
	checksPerTTL     = 50
	maxCheckInterval = 250 * time.Millisecond
	// SIGTERM is sent TTL/5 before the session's deadline. Renewals are due every TTL/3, so at that
	// point a renewal is overdue.
	termTTLDivisor = 5
	killTTLDivisor = 10 // SIGKILL is sent TTL/10 before the deadline
	// orphanGrace is how long processes may outlive a command that was stopped.
	orphanGrace = 10 * time.Second
	// defaultGracePeriod ends before Docker kills a container, 10 s after SIGTERM.
	defaultGracePeriod = 8 * time.Second
	// hurriedGrace is the time until SIGKILL if a second signal ends the grace period.
	hurriedGrace = 2 * time.Second
)

// errNotStarted is the cause of the failure of a command that could not be started.
var errNotStarted = errors.New("the command could not be started")

// errJobFailed is the cause of a failure whose code is the exit code of the command.
var errJobFailed = errors.New("the command failed")

// job returns the command for argv. It inherits ctl's streams, and its environment with vars added.
func (v *invocation) job(argv []string, vars ...string) *exec.Cmd {
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Env, cmd.Stdin, cmd.Stdout, cmd.Stderr = append(os.Environ(), vars...), v.in, v.out, v.err
	return cmd
}

// A signalPolicy says what signals to ctl mean for its job. By default, they are passed on at once.
type signalPolicy struct {
	grace         time.Duration // how long a stop signal is held back
	trustExitCode bool
	worker        bool          // the subcommand runs a job for each unit of work
	standby       bool          // SIGHUP does not end the wait, so that all hosts can be reloaded
	router        *signalRouter // set by catch
}

// register adds the flags of a command that runs a job for each unit of work.
func (p *signalPolicy) register(f *pflag.FlagSet, unit string) {
	p.worker = true
	f.DurationVar(&p.grace, "grace-period", defaultGracePeriod,
		"how long a running COMMAND may continue after SIGINT, SIGTERM or SIGQUIT, before it is signalled; "+
			"set it to your supervisor's stop timeout minus the time that COMMAND needs to clean up")
	f.BoolVar(&p.trustExitCode, "trust-exit-code", false,
		"treat the "+unit+" as finished whenever COMMAND exits with 0, even after a signal")
}

// explainDoubt returns the end of the warning about a stopped job with the given result.
func explainDoubt(result error) string {
	if result != nil {
		return ""
	}
	return ", because the command may have exited with 0 on a signal, without finishing " +
		"(see --trust-exit-code; signal only ctl's process ID, and under systemd, set KillMode=mixed)"
}

// A supervisor keeps a command's processes from outliving the resource that they work under.
type supervisor struct {
	signalPolicy
	warnings io.Writer
	tree     *proctree.Tree
	held     context.Context
	session  *sdk.Session // nil if the resource has no lease

	exit        proctree.Exit
	cause       signaled         // ctl's own signal
	stoppedAt   time.Time        // when that arrived
	graceOver   <-chan time.Time // nil unless it is being held back
	passedOn    bool
	forwardedAt time.Time // when the job last got a signal that need not stop it
	reloaded    bool      // one of those signals was SIGHUP
	hungUp      bool      // the worker's job may have ended of SIGHUP
	failed      error     // if set, replaces the command's result
	kill        <-chan time.Time
}

// supervise runs cmd until it exits, ctx ends, or the resource with the context held is about to be
// lost. Except after a normal exit, it returns only when all descendants of cmd are gone. ctx must
// come from p.catch.
//
// The error carries the command's exit code. If stopped is true, ctx has ended, and the work must
// be considered unfinished: the command got a signal, and many programs then exit with 0.
func (v *invocation) supervise(ctx, held context.Context, cmd *exec.Cmd, p signalPolicy) (stopped bool, err error) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, p.stops()...)
	defer signal.Stop(signals)
	forwards, detach := p.router.attach()
	defer detach()
	if ctx.Err() != nil {
		return true, waitError(ctx, nil)
	}
	s := &supervisor{signalPolicy: p, warnings: v.err, held: held, session: hold.Session(held)}
	if held.Err() != nil && s.session != nil {
		return false, holdEnded(held, s.session, "session expired")
	}
	var deadline time.Time
	var checks <-chan time.Time
	if s.session != nil {
		deadline, checks = s.session.Deadline(), time.Tick(s.checkInterval())
	}
	if s.tree, err = p.router.relay.Start(cmd, terminal.Is(v.in), s.grace > 0, deadline); err != nil {
		return false, &failure{code: exitError, text: err.Error(), hint: errNotStarted.Error() + "; check its path and permissions", cause: errNotStarted}
	}
	var gone <-chan struct{}
	for interrupted, lost := ctx.Done(), held.Done(); ; {
		select {
		case <-interrupted:
			interrupted = nil
			s.stop(ctx)
		case <-signals:
			s.stop(ctx)
		case <-s.graceOver:
			s.passOn()
		case sig := <-forwards:
			s.forward(sig)
		case <-lost:
			lost = nil
			s.handleLoss()
		case <-checks:
			s.checkSession()
		case <-s.kill:
			s.tree.Signal(syscall.SIGKILL)
		case s.exit = <-s.tree.Exited():
			if s.exit.Signalled && runtime.GOOS == "linux" {
				retry.Sleep(ctx, repeatTime) // the sender may signal ctl last
			}
			if len(signals) > 0 || (ctx.Err() != nil && s.stoppedAt.IsZero()) {
				s.stop(ctx)
			}
			if s.graceOver != nil && (s.exit.Signalled || s.exit.Signal != 0) {
				s.passOn()
			}
			diedOfReload := s.reloaded && s.exit.Code == 128+int(syscall.SIGHUP) // possible under nohup too
			s.hungUp = s.router.hungUp() || (s.worker && diedOfReload)
			gone = s.tree.Gone()
			if !s.endOrphans() {
				s.tree.Release()
				<-gone
				return false, s.result()
			}
		case <-gone:
			err := s.result()
			if s.hungUp {
				s.router.interrupt(signaled{syscall.SIGHUP})
			}
			return (s.passedOn || s.hungUp) && (err != nil || !s.trustExitCode), err
		}
	}
}

// forward handles a signal from the router.
func (s *supervisor) forward(sig syscall.Signal) {
	if sig == syscall.SIGKILL {
		s.passedOn, s.failed = true, signaled{syscall.SIGHUP}
		s.tree.Signal(sig)
		return
	}
	s.forwardedAt, s.reloaded = time.Now(), s.reloaded || sig == syscall.SIGHUP
	s.tree.Forward(sig)
}

// stop handles a signal that ctl has received. The first begins the grace period, and a later one
// kills the tree.
func (s *supervisor) stop(ctx context.Context) {
	<-ctx.Done() // the signal may not have reached ctx yet
	s.cause = signaled{syscall.SIGTERM}
	errors.As(context.Cause(ctx), &s.cause)
	switch {
	case s.stoppedAt.IsZero() && s.grace > 0:
		s.stoppedAt, s.graceOver = time.Now(), time.After(s.grace)
		fmt.Fprintf(s.warnings, "Waiting up to %v for the command to finish; a second signal stops it.\n", s.grace)
	case s.stoppedAt.IsZero():
		s.stoppedAt = time.Now()
		s.passOn()
	case time.Since(s.stoppedAt) <= repeatTime:
	case !s.passedOn:
		s.stoppedAt, s.kill = time.Now(), time.After(hurriedGrace)
		s.passOn()
	default:
		s.failed = s.cause
		s.tree.Signal(syscall.SIGKILL)
	}
}

// passOn sends ctl's signal to the tree.
func (s *supervisor) passOn() {
	s.passedOn, s.graceOver = true, nil
	s.tree.Signal(s.cause.signal)
}

func (s *supervisor) checkInterval() time.Duration {
	return min(s.session.TTL()/checksPerTTL, maxCheckInterval)
}

// handleLoss ends the tree when the context held has ended. Without a session, no successor waits.
func (s *supervisor) handleLoss() {
	if s.session != nil {
		s.checkSession()
	} else if s.failed == nil {
		s.failed = context.Cause(s.held)
		s.terminate(hurriedGrace)
	}
}

// checkSession ends the tree if the resource is lost, or will be unless a renewal arrives soon.
func (s *supervisor) checkSession() {
	deadline, ttl := s.session.Deadline(), s.session.TTL()
	switch left := time.Until(deadline); {
	case s.session.Err() != nil, left < ttl/killTTLDivisor+s.checkInterval():
		s.failed = sessionLostError(s.session, "session expired; the command was killed")
		s.tree.Signal(syscall.SIGKILL)
	case s.failed != nil:
	case s.held.Err() != nil:
		s.failed = holdEnded(s.held, s.session, "session expired while the command ran")
		s.terminate(min(ttl/killTTLDivisor, time.Second))
	case left < ttl/termTTLDivisor:
		// Even if a renewal arrives now, parts of the job may have died of the signal.
		s.failed = sessionLostError(s.session, "session about to expire; the command was sent SIGTERM")
		s.terminate(ttl / termTTLDivisor)
	}
	s.tree.SetDeadline(deadline)
}

func (s *supervisor) terminate(grace time.Duration) {
	s.tree.Signal(syscall.SIGTERM)
	s.kill = time.After(grace)
}

// endOrphans is called when the command has exited. It begins to end the remaining processes, or
// returns false if the exit was normal.
func (s *supervisor) endOrphans() bool {
	switch {
	case s.failed != nil: // they are being ended already
	case s.exit.Late:
		s.failed = sessionLostError(s.session, "session expired; the command was killed")
	case s.held.Err() != nil && s.session == nil:
		s.handleLoss()
	case s.held.Err() != nil:
		s.failed = holdEnded(s.held, s.session, "session expired while the command ran")
		s.tree.Signal(syscall.SIGKILL)
	case s.kill != nil: // after a second signal
	case s.passedOn:
		s.kill = time.After(orphanGrace)
	case s.exit.Signal != 0, s.hungUp, time.Since(s.forwardedAt) < proctree.ReactionTime:
		s.terminate(orphanGrace)
	default:
		return false
	}
	return true
}

func (s *supervisor) result() error {
	if s.failed != nil || s.exit.Code == 0 {
		return s.failed
	}
	hint := "the command exited with this status"
	if s.session != nil {
		hint += "; the lock, semaphore permit or queue item acquired for it was released"
	}
	return &failure{code: s.exit.Code, text: s.exit.String(), hint: hint, cause: errJobFailed}
}
