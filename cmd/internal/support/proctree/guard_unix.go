//go:build unix

package proctree

import (
	"encoding/gob"
	"errors"
	"math"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
)

// guardName is the guard's argv[0]. It does not contain the program's name, so that killing the
// owner by name leaves the guard to clean up.
const guardName = "job-guard"

// placeholderVariable is set in the environment of the guard's placeholder.
const placeholderVariable = "JOB_GUARD_PLACEHOLDER"

// witnessTime is how long the witness may take to die of Ctrl-C.
const witnessTime = 500 * time.Millisecond

const never time.Duration = math.MaxInt64

// A launch is the owner's first message. The guard replies with the text of an error, or else with
// an empty text and later an Exit.
type launch struct {
	Self, Path string // the programs of the guard and of the command
	Args       []string
	OwnerArgs  []string
	OnTerminal bool          // keep the command in the owner's process group, so that it can read
	Witnessed  bool          // see StartWitnessed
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
	if os.Getenv(placeholderVariable) != "" {
		awaitKill()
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

// awaitKill is all that the placeholder does; see startPlaceholder. It returns if the guard has died.
func awaitKill() {
	signal.Ignore(syscall.SIGHUP, syscall.SIGQUIT)
	dieAtOnce(syscall.SIGINT)
	dieAtOnce(syscall.SIGTERM)
	if os.Args[0] != guardName {
		takeOwnersName()
	}
	parent := os.Getppid()
	_ = syscall.Close(0) // tells the guard that this process is ready
	for parent != 1 && parent == os.Getppid() {
		time.Sleep(time.Second)
	}
}

type guard struct {
	launch
	pid   int
	group int // the command's process group, or 0 if it is the owner's
	// witness is the ID of the placeholder, until it is collected. On a terminal, its death shows
	// that a signal was sent to the owner's whole process group.
	witness atomic.Int64
	// stops receives SIGINT and SIGTERM, which only a sender that signals every process sends here.
	stops   chan os.Signal
	reports *gob.Encoder
}

func runGuard(owner *os.File) {
	// Catch these signals instead of ignoring them, because the command would inherit that.
	stops, others := make(chan os.Signal, 1), make(chan os.Signal, 1)
	for s, caught := range map[os.Signal]chan os.Signal{
		syscall.SIGINT: stops, syscall.SIGTERM: stops, syscall.SIGHUP: others, syscall.SIGQUIT: others,
	} {
		if !signal.Ignored(s) {
			signal.Notify(caught, s)
		}
	}
	g, messages := &guard{stops: stops, reports: gob.NewEncoder(owner)}, gob.NewDecoder(owner)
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
	_ = syscall.Setpgid(0, 0) // fails only for a session leader
	return nil
}

// startPlaceholder starts the process that founds the command's process group. If the command led it,
// setsid(1) would fork and exit at once, and setsid(2) would fail. On a terminal, the placeholder
// stays in the owner's group.
func (g *guard) startPlaceholder() error {
	args := []string{guardName, "group"}
	if g.Witnessed {
		// Whoever stops the owner by name or by pattern may select the command too. The command's own
		// name would mislead a command that looks for other copies of itself.
		args = g.OwnerArgs
	}
	ready, starting, err := os.Pipe()
	if err != nil {
		return err
	}
	defer ready.Close()
	pid, err := syscall.ForkExec(g.Self, args, &syscall.ProcAttr{
		Env:   []string{placeholderVariable + "=1"},
		Files: []uintptr{starting.Fd()},
		Sys:   &syscall.SysProcAttr{Setpgid: !g.OnTerminal},
	})
	_ = starting.Close()
	if err != nil {
		return err
	}
	g.witness.Store(int64(pid))
	if !g.OnTerminal {
		g.group = pid
	}
	if g.Witnessed {
		// A witness can miss a signal while it starts. The pipe closes once it is ready or dead.
		_, _ = ready.Read(make([]byte, 1))
	}
	return nil
}

// stoppedEarly reports whether a witnessed command was signalled before it existed. It must not start
// then, because the signal counts as delivered. Its result is that of a command that died at once.
func (g *guard) stoppedEarly() (exit Exit, stopped bool) {
	if !g.Witnessed {
		return Exit{}, false
	}
	flushSignals()
	if len(g.stops) == 0 {
		return Exit{}, false
	}
	s, _ := (<-g.stops).(syscall.Signal)
	exit = killedBy(s)
	exit.Signalled = true
	return exit, true
}

// dismissWitness kills the placeholder, and reports whether it was still alive.
func (g *guard) dismissWitness() (alive bool) {
	pid := int(g.witness.Swap(0))
	if pid == 0 {
		return false
	}
	_ = syscall.Kill(pid, syscall.SIGKILL) // cannot fail before the process is collected
	var status syscall.WaitStatus
	_, err := syscall.Wait4(pid, &status, 0, nil)
	return err == nil && status.Signal() == syscall.SIGKILL
}

// wasSignalled returns [Exit.Signalled] for a command that has just exited.
func (g *guard) wasSignalled() bool {
	alive := g.dismissWitness()
	flushSignals()
	mayBeDying := g.OnTerminal && runtime.GOOS != "linux" // see dieAtOnce
	return g.Witnessed && (len(g.stops) > 0 || !alive || mayBeDying)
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
			exit := exitOf(status)
			exit.Signalled = g.wasSignalled()
			exits <- exit
		default:
			g.witness.CompareAndSwap(int64(pid), 0)
		}
	}
}

func exitOf(status syscall.WaitStatus) Exit {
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
	exited := false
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
				signalAll(slices.DeleteFunc(g.targets(false), func(pid int) bool { return !inForeground(pid) }), syscall.SIGINT)
			}
		case o := <-orders:
			switch {
			case o.Release:
				return
			case o.Signal == syscall.SIGKILL:
				kill.Reset(0)
			case o.Signal == syscall.SIGHUP:
				if !exited {
					signalAll([]int{g.pid}, o.Signal)
				}
			case o.Signal != 0:
				targets := g.targets(false)
				if o.Signal == syscall.SIGINT && g.OnTerminal {
					// The foreground processes may have received Ctrl-C already.
					targets, interrupt = slices.DeleteFunc(targets, inForeground), time.After(witnessTime)
				}
				signalAll(targets, o.Signal)
				signalAll(g.targets(false), syscall.SIGCONT) // a suspended process cannot handle a signal
			default:
				deadline.Reset(o.Deadline - clock())
			}
		}
	}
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
