//go:build unix

package proctree

import (
	"encoding/gob"
	"errors"
	"math"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/musterhq/muster/cmd/internal/support/procinfo"
	"github.com/musterhq/muster/internal/base/retry"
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
	OwnerArgs  []string
	OnTerminal bool          // keep the command in the owner's process group, so that it can read
	Witnessed  bool          // see Relay.Start
	Deadline   time.Duration // see clock
}

// An order is a later message of the owner. One field is set.
type order struct {
	Signal   syscall.Signal
	Forward  syscall.Signal
	Deadline time.Duration
	Release  bool
}

// The guard runs from init, so that it skips the initialization of most other packages, and stays
// on the main thread, to which Linux ties the command's parent-death signal.
func init() {
	if os.Getenv(placeholderVariable) != "" {
		runPlaceholder()
		syscall.Exit(0)
	}
	if len(os.Args) < 2 || os.Args[0] != guardName {
		return
	}
	defer syscall.Exit(0)
	if fd, err := strconv.Atoi(os.Args[1]); err == nil {
		syscall.CloseOnExec(fd)
		runGuard(os.NewFile(uintptr(fd), "owner"))
	}
}

type guard struct {
	launch
	pid        int
	group      int // the command's process group, or 0 if it is the owner's
	ownerGroup int
	// witness is the ID of the placeholder, until it is collected. On a terminal, its death shows
	// that a signal was sent to the owner's whole process group.
	witness atomic.Int64
	queries *os.File // connected to the placeholder
	// stops receives SIGINT, SIGTERM and SIGQUIT, which come only from a sender that signals every process.
	stops   chan os.Signal
	reports *gob.Encoder
}

func runGuard(owner *os.File) {
	// Catch these signals instead of ignoring them, because the command would inherit that.
	stops, others := make(chan os.Signal, 1), make(chan os.Signal, 1)
	for s, caught := range map[os.Signal]chan os.Signal{
		syscall.SIGINT: stops, syscall.SIGTERM: stops, syscall.SIGQUIT: stops, syscall.SIGHUP: others,
	} {
		if !signal.Ignored(s) {
			signal.Notify(caught, s)
		}
	}
	g, messages := &guard{stops: stops, reports: gob.NewEncoder(owner)}, gob.NewDecoder(owner)
	g.ownerGroup = syscall.Getpgrp()
	if messages.Decode(&g.launch) != nil {
		return
	}
	if err := g.startPlaceholder(); err != nil {
		g.report("cannot start a process group: " + err.Error())
		return
	}
	if exit, stopped := g.stoppedEarly(); stopped {
		g.dismissWitness()
		g.report("")
		g.report(exit)
		return
	}
	if err := g.start(); err != nil {
		g.dismissWitness()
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
	if !g.OnTerminal && !g.Witnessed {
		defer g.dismissWitness()
	}
	attr := &syscall.SysProcAttr{Setpgid: !g.OnTerminal, Pgid: g.group}
	adoptDescendants(attr)
	g.pid, err = syscall.ForkExec(g.Path, g.Args, &syscall.ProcAttr{Env: os.Environ(), Files: []uintptr{0, 1, 2}, Sys: attr})
	if err != nil {
		return &os.PathError{Op: "fork/exec", Path: g.Path, Err: err}
	}
	// Leave the owner's process group, which may be suspended or killed as a whole.
	if g.OnTerminal {
		// The kernel takes a parent in another group of the session for a shell, and would let Ctrl-Z
		// suspend the owner's group even if nothing can resume it, as under ssh -t.
		_, _ = syscall.Setsid() // fails only for a group's leader
	} else {
		_ = syscall.Setpgid(0, 0) // fails only for a session leader
	}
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
		case pid == g.pid:
			exit := ExitOf(status)
			exit.Signalled = g.wasSignalled()
			exits <- exit
		default:
			g.witness.CompareAndSwap(int64(pid), 0)
		}
	}
}

// ExitOf describes the status of a process that has ended.
func ExitOf(status syscall.WaitStatus) Exit {
	if status.Signaled() {
		return killedBy(status.Signal())
	}
	return Exit{Code: status.ExitStatus()}
}

func killedBy(s syscall.Signal) Exit { return Exit{Code: 128 + int(s), Signal: s} }

// serve follows the owner's orders until the tree is empty or released.
func (g *guard) serve(orders <-chan order, exits <-chan Exit) {
	deadline, late := time.NewTimer(g.Deadline-clock()), false
	// A process may fork between being listed and being killed, so killing takes several rounds.
	kill, backoff := time.NewTimer(never), retry.Backoff{First: 2 * time.Millisecond, Max: time.Second}
	var interrupt <-chan time.Time
	exited, forwards := false, make(chan os.Signal)
	go g.forward(coalesce(forwards, nil, nil))
	for {
		select {
		case exit, ok := <-exits:
			if !ok {
				return
			}
			exit.Late, exited = late, true
			g.report(exit)
		case <-deadline.C:
			late = true
			kill.Reset(0)
		case <-kill.C:
			signalAll(g.targets(true), syscall.SIGKILL)
			kill.Reset(backoff.Next())
		case <-interrupt:
			if g.witness.Load() != 0 { // the owner alone was signalled
				elsewhere := func(pid int) bool { return !g.inOwnerGroup(pid) }
				signalAll(slices.DeleteFunc(g.targets(false), elsewhere), syscall.SIGINT)
			}
		case o := <-orders:
			switch {
			case o.Release:
				return
			case o.Signal == syscall.SIGKILL:
				kill.Reset(0)
			case o.Forward != 0:
				if !exited {
					forwards <- o.Forward
				}
			case o.Signal != 0:
				targets := g.targets(false)
				if o.Signal == syscall.SIGINT && g.OnTerminal {
					// The owner's group may have received Ctrl-C already.
					targets, interrupt = slices.DeleteFunc(targets, g.inOwnerGroup), time.After(witnessTime)
				}
				signalAll(targets, o.Signal)
				signalAll(g.targets(false), syscall.SIGCONT) // a suspended process cannot handle a signal
			default:
				deadline.Reset(o.Deadline - clock())
			}
		}
	}
}

// forward passes signals on. That can be slow, so it must not delay serve, which enforces the deadline.
func (g *guard) forward(signals <-chan os.Signal) {
	job := Job{Command: g.pid, List: g.list, SignalAll: func(s syscall.Signal) {
		signalAll(g.withoutWitness(g.targets(false)), s)
	}}
	// A placeholder with the owner's name also gets the signals that are sent to the owner by name.
	canTell := g.OnTerminal && !g.Witnessed
	if canTell {
		g.awaitWitness()
	}

	for received := range signals {
		s, _ := received.(syscall.Signal)
		if delivered := canTell && g.witnessed(s) && g.inOwnerGroup(g.pid); !delivered {
			job.Forward(s) // if the command ends, the owner stops the processes that were spared
		}
	}
}

func (g *guard) inOwnerGroup(pid int) bool {
	group, err := syscall.Getpgid(pid)
	return err == nil && group == g.ownerGroup
}

// list returns the state of the targets.
func (g *guard) list() (processes []procinfo.Process, ok bool) {
	pids, ok := descendants(false)
	for _, pid := range g.withoutWitness(pids) {
		if p, exists := procinfo.Read(pid); exists {
			processes = append(processes, p)
		}
	}
	return processes, ok
}

// withoutWitness removes the placeholder, which would take a forwarded signal for one to its group.
func (g *guard) withoutWitness(pids []int) []int {
	return slices.DeleteFunc(pids, func(pid int) bool { return int64(pid) == g.witness.Load() })
}

// targets lists the processes to signal. The trees of nested guards are included only if nested is
// set, because their owners pass signals on, and many programs abort on a second one.
func (g *guard) targets(nested bool) []int {
	if pids, ok := descendants(nested); ok {
		return pids
	}
	if g.OnTerminal {
		return []int{g.pid}
	}
	return []int{-g.group}
}

func signalAll(pids []int, s syscall.Signal) {
	for _, pid := range pids {
		_ = syscall.Kill(pid, s) // it has exited, or belongs to another user
	}
}
