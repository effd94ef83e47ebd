//go:build unix

package proctree

import (
	"encoding/gob"
	"errors"
	"fmt"
	"math"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/retry"
)

// guardName is the guard's argv[0]. It does not contain the program's name, so that killing the
// owner by name leaves the guard to clean up.
const guardName = "job-guard"

const never time.Duration = math.MaxInt64

// A launch is the owner's first message. The guard replies with the text of an error, or else with
// an empty text and later an Exit.
type launch struct {
	Self, Path string // the programs of the guard and of the command
	Args       []string
	OnTerminal bool          // keep the command in the owner's process group, so that it can read
	Deadline   time.Duration // see clock
}

// An order is a later message of the owner. One field is set.
type order struct {
	Signal   syscall.Signal
	Deadline time.Duration
	Release  bool
}

// The guard runs from init, so that it skips the initialization of most other packages, and stays
// on the main thread, to which Linux ties the command's parent-death signal.
func init() {
	if len(os.Args) != 2 || os.Args[0] != guardName {
		return
	}
	defer syscall.Exit(0)
	if os.Args[1] == "group" {
		time.Sleep(time.Minute) // see start
	}
	if fd, err := strconv.Atoi(os.Args[1]); err == nil {
		syscall.CloseOnExec(fd)
		runGuard(os.NewFile(uintptr(fd), "owner"))
	}
}

type guard struct {
	launch
	pid     int
	group   int // the command's process group, or 0 if it is the owner's
	reports *gob.Encoder
}

func runGuard(owner *os.File) {
	// Catch these signals instead of ignoring them, because the command would inherit that.
	for _, s := range []os.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM} {
		if !signal.Ignored(s) {
			signal.Notify(make(chan os.Signal, 1), s)
		}
	}
	g, messages := &guard{reports: gob.NewEncoder(owner)}, gob.NewDecoder(owner)
	if messages.Decode(&g.launch) != nil {
		return
	}
	if err := g.start(); err != nil {
		g.report(err.Error())
		return
	}
	g.report("")
	orders, exits := make(chan order), make(chan Exit)
	go readOrders(messages, orders)
	go g.reap(exits)
	g.serve(orders, exits)
}

func (g *guard) report(message any) {
	_ = g.reports.Encode(message) // readOrders notices a dead owner
}

func (g *guard) start() (err error) {
	if !g.OnTerminal {
		// A placeholder founds the process group. If the command led it, setsid(1) would fork and
		// exit at once, and setsid(2) would fail.
		g.group, err = syscall.ForkExec(g.Self, []string{guardName, "group"}, &syscall.ProcAttr{Sys: &syscall.SysProcAttr{Setpgid: true}})
		if err != nil {
			return fmt.Errorf("cannot start a process group: %w", err)
		}
		defer syscall.Kill(g.group, syscall.SIGKILL) //nolint:errcheck // it exits by itself
	}
	attr := &syscall.SysProcAttr{Setpgid: !g.OnTerminal, Pgid: g.group}
	adoptDescendants(attr)
	g.pid, err = syscall.ForkExec(g.Path, g.Args, &syscall.ProcAttr{Env: os.Environ(), Files: []uintptr{0, 1, 2}, Sys: attr})
	if err != nil {
		return &os.PathError{Op: "fork/exec", Path: g.Path, Err: err}
	}
	// Leave the owner's process group, which may be suspended or killed as a whole.
	_ = syscall.Setpgid(0, 0) // fails only for a session leader
	return nil
}

// readOrders relays the owner's orders. The owner's exit counts as an order to kill.
func readOrders(messages *gob.Decoder, orders chan<- order) {
	for {
		var o order
		if messages.Decode(&o) != nil {
			orders <- order{Signal: syscall.SIGKILL}
			return
		}
		orders <- o
	}
}

// reap collects all children. It sends the command's result to exits, and closes that channel when
// the tree is empty.
func (g *guard) reap(exits chan<- Exit) {
	defer close(exits)
	for {
		var status syscall.WaitStatus
		switch pid, err := syscall.Wait4(-1, &status, 0, nil); {
		case errors.Is(err, syscall.EINTR):
		case err != nil:
			// Where orphans are not adopted, the command's process group may still have members.
			for !g.OnTerminal && syscall.Kill(-g.group, 0) == nil {
				time.Sleep(20 * time.Millisecond)
			}
			return
		case pid == g.pid && status.Signaled():
			exits <- killedBy(status.Signal())
		case pid == g.pid:
			exits <- Exit{Code: status.ExitStatus()}
		}
	}
}

func killedBy(s syscall.Signal) Exit { return Exit{Code: 128 + int(s), Signal: s} }

// serve follows the owner's orders until the tree is empty or released.
func (g *guard) serve(orders <-chan order, exits <-chan Exit) {
	deadline, late := time.NewTimer(g.Deadline-clock()), false
	// A process may fork between being listed and being killed, so killing takes several rounds.
	kill, backoff := time.NewTimer(never), retry.Backoff{First: 2 * time.Millisecond, Max: time.Second}
	for {
		select {
		case exit, ok := <-exits:
			if !ok {
				return
			}
			exit.Late = late
			g.report(exit)
		case <-deadline.C:
			late = true
			kill.Reset(0)
		case <-kill.C:
			g.signal(syscall.SIGKILL)
			kill.Reset(backoff.Next())
		case o := <-orders:
			switch {
			case o.Release:
				return
			case o.Signal == syscall.SIGKILL:
				kill.Reset(0)
			case o.Signal != 0:
				g.signal(o.Signal)
				g.signal(syscall.SIGCONT) // a suspended process cannot handle a signal
			default:
				deadline.Reset(o.Deadline - clock())
			}
		}
	}
}

func (g *guard) signal(s syscall.Signal) {
	// The owner of a nested guard passes signals on, and many programs abort on a second one.
	targets, ok := descendants(s == syscall.SIGKILL)
	if !ok && g.OnTerminal {
		targets = []int{g.pid}
	} else if !ok {
		targets = []int{-g.group}
	}
	foreground := foregroundGroup()
	for _, pid := range targets {
		if group, err := syscall.Getpgid(pid); err == nil && group == foreground && s == syscall.SIGINT {
			continue
		}
		_ = syscall.Kill(pid, s) // it has exited, or belongs to another user
	}
}
