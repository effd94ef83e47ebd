package ctl

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/internal/process/proctree"
	"github.com/musterhq/muster/internal/process/terminal"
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
)

// errNotStarted is the cause of the failure of a command that could not be started.
var errNotStarted = errors.New("the command could not be started")

// job returns the command for argv. It inherits ctl's streams, and its environment with vars added.
func (v *invocation) job(argv []string, vars ...string) *exec.Cmd {
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Env, cmd.Stdin, cmd.Stdout, cmd.Stderr = append(os.Environ(), vars...), v.in, v.out, v.err
	return cmd
}

// A supervisor keeps a command's processes from outliving the resource that they work under.
type supervisor struct {
	tree    *proctree.Tree
	held    context.Context
	session *sdk.Session // nil if nothing can be lost

	exit      proctree.Exit
	stoppedAt time.Time // when ctl's own signal was passed on
	failed    error     // if set, replaces the command's result
	kill      <-chan time.Time
}

// supervise runs cmd until it exits, ctx ends, or the resource with the context held is about to be
// lost. Except after a normal exit, it returns only when all descendants of cmd are gone. ctx must
// come from interruptible.
//
// The error carries the command's exit code. If stopped is true, ctx has ended, and the work must
// be considered unfinished: many programs exit with 0 on SIGTERM.
func (v *invocation) supervise(ctx, held context.Context, cmd *exec.Cmd) (stopped bool, err error) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM)
	defer signal.Stop(signals)
	if ctx.Err() != nil {
		return true, waitError(ctx, nil)
	}
	s := &supervisor{held: held, session: hold.Session(held)}
	if held.Err() != nil {
		return false, holdEnded(held, s.session, "session expired")
	}
	var deadline time.Time
	var checks <-chan time.Time
	if s.session != nil {
		deadline, checks = s.session.Deadline(), time.Tick(s.checkInterval())
	}
	if s.tree, err = proctree.Start(cmd, terminal.Is(v.in), deadline); err != nil {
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
		case <-lost:
			lost = nil
			s.checkSession()
		case <-checks:
			s.checkSession()
		case <-s.kill:
			s.tree.Signal(syscall.SIGKILL)
		case s.exit = <-s.tree.Exited():
			if len(signals) > 0 {
				s.stop(ctx)
			}
			gone = s.tree.Gone()
			if !s.endOrphans() {
				s.tree.Release()
				<-gone
				return false, s.result()
			}
		case <-gone:
			return !s.stoppedAt.IsZero(), s.result()
		}
	}
}

// stop passes the signal that ctl has received on to the tree. A later signal kills the tree.
func (s *supervisor) stop(ctx context.Context) {
	<-ctx.Done() // the signal may not have reached ctx yet
	cause := signaled{syscall.SIGTERM}
	errors.As(context.Cause(ctx), &cause)
	if s.stoppedAt.IsZero() {
		s.stoppedAt = time.Now()
		s.tree.Signal(cause.signal)
	} else if time.Since(s.stoppedAt) > repeatTime {
		s.failed = cause
		s.tree.Signal(syscall.SIGKILL)
	}
}

func (s *supervisor) checkInterval() time.Duration {
	return min(s.session.TTL()/checksPerTTL, maxCheckInterval)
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
	case s.held.Err() != nil:
		s.failed = holdEnded(s.held, s.session, "session expired while the command ran")
		s.tree.Signal(syscall.SIGKILL)
	case !s.stoppedAt.IsZero():
		s.kill = time.After(orphanGrace)
	case s.exit.Signal != 0:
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
	return &failure{code: s.exit.Code, text: s.exit.String(), hint: hint}
}
