package ctl

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/musterhq/muster/sdk"
)

// How a child's session is looked after.
const (
	checksPerTTL  = 50
	longestCheck  = 250 * time.Millisecond // between two looks
	termPartOfTTL = 5                      // SIGTERM a fifth of the TTL before the deadline: renewals come every third, so it is late already
	killPartOfTTL = 10                     // SIGKILL a tenth before it
)

// runHeld runs a command for as long as the session lasts; if that ends, so does the command, before the lease can.
// SIGINT and SIGTERM are passed on, and the exit code is the command's.
func (v *invocation) runHeld(ctx context.Context, s *sdk.Session, cmd *exec.Cmd) error {
	return v.runWhile(ctx, s, s.Context(), cmd)
}

// runWhile is like runHeld, but also stops the command when held ends.
func (v *invocation) runWhile(ctx context.Context, s *sdk.Session, held context.Context, cmd *exec.Cmd) error {
	child := newChild(cmd, isTerminal(v.in))
	defer child.leaveHeir()()
	exited := make(chan error, 1)
	started := make(chan error)
	go func() {
		// Where the child dies with its parent, the parent is this thread.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err == nil {
			exited <- cmd.Wait()
		}
	}()
	if err := <-started; err != nil {
		return &failure{code: exitError, text: err.Error(), hint: "the command couldn't be started; what was held for it is given back", cause: err}
	}
	interval := min(s.TTL()/checksPerTTL, longestCheck)
	tick := time.NewTicker(interval)
	defer tick.Stop()
	interrupts := ctx.Done()
	late := false
	ended := held.Done()
	var kill <-chan time.Time
	for {
		select {
		case err := <-exited:
			switch {
			case s.Err() != nil:
				return lost(s, "session expired while the command ran")
			case held.Err() != nil:
				return holdEnded(held, s, "session expired while the command ran")
			case late: // many programs end with 0 when they are told to: that doesn't mean that they were done
				return lost(s, "session about to expire; the command was told to stop")
			}
			return exitOf(err)
		case <-interrupts:
			interrupts = nil
			child.interrupt(context.Cause(ctx))
		case <-ended:
			ended = nil
			if s.Err() == nil {
				child.signal(syscall.SIGTERM)
				kill = time.After(min(s.TTL()/killPartOfTTL, time.Second))
			}
		case <-kill:
			child.signal(syscall.SIGKILL)
		case <-tick.C:
		case <-s.Done():
		}
		switch left := time.Until(s.Deadline()); {
		case s.Err() != nil, left < s.TTL()/killPartOfTTL+interval:
			child.signal(syscall.SIGKILL)
			if err := <-exited; err == nil {
				return lost(s, "session expired while the command ran")
			}
			return lost(s, "session expired; the command was killed")
		case left < s.TTL()/termPartOfTTL && !late:
			late = true
			child.signal(syscall.SIGTERM)
		}
	}
}

// environment is this program's with a command's own variables. This program may itself run under another lock or for another
// item: of the same names none is inherited, and one that is empty isn't there.
func environment(own map[string]string) []string {
	env := slices.DeleteFunc(os.Environ(), func(kv string) bool {
		name, _, _ := strings.Cut(kv, "=")
		_, taken := own[name]
		return taken
	})
	for name, value := range own {
		if value != "" {
			env = append(env, name+"="+value)
		}
	}
	return env
}

// exitOf is the error with a command's exit code.
func exitOf(err error) error {
	var exit *exec.ExitError
	if !errors.As(err, &exit) {
		return err
	}
	code := exit.ExitCode()
	if status, ok := exit.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		code = 128 + int(status.Signal())
	}
	return &failure{code: code, text: err.Error(), hint: "that is how the command ended; what was held for it is given back", cause: err}
}
