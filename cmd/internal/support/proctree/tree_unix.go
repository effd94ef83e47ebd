//go:build unix

package proctree

import (
	"encoding/gob"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// A Tree is a running command and its descendants.
type Tree struct {
	orders *gob.Encoder
	exited chan Exit
	gone   chan struct{}
}

// Start runs the program of cmd, with its arguments, environment and standard streams. On a
// terminal, it shares this process's group. See [Tree.SetDeadline] for the deadline.
func Start(cmd *exec.Cmd, onTerminal bool, deadline time.Time) (*Tree, error) {
	return (*Relay)(nil).Start(cmd, onTerminal, false, deadline)
}

// Start is like the function Start, for a process that catches SIGHUP with r. If witnessed is set, it
// also reports [Exit.Signalled]. That costs an idle process, which has the command's process group,
// and this process's name and arguments.
func (r *Relay) Start(cmd *exec.Cmd, onTerminal, witnessed bool, deadline time.Time) (*Tree, error) {
	if cmd.Err != nil {
		return nil, cmd.Err
	}
	// A command whose input is a pipe may still ask for a password at /dev/tty. Other systems than
	// Linux need the separate process group to find the descendants.
	terminal := SaveTerminal()
	onTerminal = onTerminal || (runtime.GOOS == "linux" && terminal.held)
	guard, conn, err := startGuard(cmd, r)
	if err != nil {
		return nil, fmt.Errorf("cannot start the guard process: %w", err)
	}
	t := &Tree{orders: gob.NewEncoder(conn), exited: make(chan Exit, 1), gone: make(chan struct{})}
	t.send(launch{
		Self: guard.Path, Path: cmd.Path, Args: cmd.Args, OwnerArgs: os.Args,
		OnTerminal: onTerminal, Witnessed: witnessed, Deadline: toClock(deadline),
	})
	reports := gob.NewDecoder(conn)
	var failure string
	// If the guard is killed, the kernel kills the command.
	exit := killedBy(syscall.SIGKILL)
	if reports.Decode(&failure) == nil && failure != "" {
		_, _ = conn.Close(), guard.Wait()
		return nil, errors.New(failure)
	}
	go func() {
		defer close(t.gone)
		defer conn.Close()
		if reported := (Exit{}); reports.Decode(&reported) == nil {
			exit = reported
		}
		terminal.Restore(0, exit)
		flushSignals()
		t.exited <- exit
		_ = guard.Wait()          // the guard's own status says nothing about the command
		terminal.Restore(0, exit) // a descendant may have held it until now
	}()
	return t, nil
}

// startGuard starts a guard with the environment and streams of cmd, and connects to it.
func startGuard(cmd *exec.Cmd, r *Relay) (guard *exec.Cmd, conn *os.File, err error) {
	self := "/proc/self/exe" // stays valid when an upgrade replaces the file
	if _, err := os.Stat(self); err != nil {
		self = os.Args[0]
	}
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	if err != nil {
		return nil, nil, err
	}
	unix.CloseOnExec(ends[0])
	conn, theirs := os.NewFile(uintptr(ends[0]), "guard"), os.NewFile(uintptr(ends[1]), "owner")
	defer theirs.Close()
	// The guard inherits its end under the same number. ExtraFiles would replace descriptor 3,
	// which a shell may have opened for the command.
	guard = exec.Command(self, strconv.Itoa(ends[1]))
	guard.Args[0], guard.Env, guard.WaitDelay = guardName, cmd.Env, pipeWait
	guard.Stdin, guard.Stdout, guard.Stderr = cmd.Stdin, cmd.Stdout, cmd.Stderr
	r.Spawn(func() { err = guard.Start() })
	if err != nil {
		conn.Close()
	}
	return guard, conn, err
}

// flushSignals waits until package signal has relayed the pending signals. Terminals and
// service managers signal the owner and the command together, and the owner must know of that
// before it judges the command's exit. Pending signals are delivered in numerical order.
func flushSignals() {
	last := make(chan os.Signal, 1)
	signal.Notify(last, syscall.SIGWINCH)
	defer signal.Stop(last)
	if syscall.Kill(os.Getpid(), syscall.SIGWINCH) == nil {
		<-last
	}
}

// Signal sends s to all processes of the tree. SIGKILL is repeated until none is left. SIGINT is
// not sent to processes that have received Ctrl-C already.
func (t *Tree) Signal(s syscall.Signal) { t.send(order{Signal: s}) }

// Forward passes s on as [Job.Forward] does, unless the command has received it together with this
// process, as from Ctrl-\.
func (t *Tree) Forward(s syscall.Signal) { t.send(order{Forward: s}) }

// SetDeadline sets the time at which the tree is killed, even if this process is suspended then.
// The zero time means never.
func (t *Tree) SetDeadline(deadline time.Time) { t.send(order{Deadline: toClock(deadline)}) }

// Release leaves the remaining descendants running. Call it only after the command has exited.
func (t *Tree) Release() { t.send(order{Release: true}) }

func (t *Tree) send(message any) {
	_ = t.orders.Encode(message) // fails only if the guard has exited, which Gone reports
}

// clock returns a monotonic time that all processes share.
func clock() time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // cannot fail for this clock
	return time.Duration(now.Nano())
}

func toClock(t time.Time) time.Duration {
	if t.IsZero() {
		return never
	}
	return clock() + time.Until(t)
}
