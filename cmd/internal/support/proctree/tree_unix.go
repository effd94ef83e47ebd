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
	return startTree(cmd, onTerminal, false, deadline)
}

// StartWitnessed is like Start, but also reports [Exit.Signalled]. That costs an idle process, which has
// the command's process group, and this process's name and arguments.
func StartWitnessed(cmd *exec.Cmd, onTerminal bool, deadline time.Time) (*Tree, error) {
	return startTree(cmd, onTerminal, true, deadline)
}

func startTree(cmd *exec.Cmd, onTerminal, witnessed bool, deadline time.Time) (*Tree, error) {
	if cmd.Err != nil {
		return nil, cmd.Err
	}
	// A command whose input is a pipe may still ask for a password at /dev/tty. Other systems than
	// Linux need the separate process group to find the descendants.
	onTerminal = onTerminal || runtime.GOOS == "linux" && inForeground(os.Getpid())
	restoreTerminal := saveTerminal()
	guard, conn, err := startGuard(cmd)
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
		restoreTerminal(exit)
		flushSignals()
		t.exited <- exit
		_ = guard.Wait() // the guard's own status says nothing about the command
	}()
	return t, nil
}

// startGuard starts a guard with the environment and streams of cmd, and connects to it.
func startGuard(cmd *exec.Cmd) (guard *exec.Cmd, conn *os.File, err error) {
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
	if err = guard.Start(); err != nil {
		conn.Close()
	}
	return guard, conn, err
}

// inForeground reports whether a process receives Ctrl-C from this process's terminal.
func inForeground(pid int) (is bool) {
	withTerminal(func(fd int) {
		foreground, err := unix.IoctlGetInt(fd, unix.TIOCGPGRP)
		group, _ := syscall.Getpgid(pid) // -1 if it has exited
		is = err == nil && group == foreground
	})
	return is
}

// saveTerminal records the terminal's settings. Like a shell, the returned function restores them if
// the command was killed, perhaps at a password prompt. It ignores settings without echo, which
// belong to another program, such as a pager.
func saveTerminal() (restore func(Exit)) {
	var saved *unix.Termios
	withTerminal(func(fd int) { saved, _ = unix.IoctlGetTermios(fd, getTermios) })
	return func(e Exit) {
		// A background process would be suspended for the change.
		if e.Signal != 0 && saved != nil && saved.Lflag&unix.ECHO != 0 && inForeground(os.Getpid()) {
			withTerminal(func(fd int) { _ = unix.IoctlSetTermios(fd, setTermios, saved) })
		}
	}
}

// withTerminal calls use with this process's terminal, if it has one.
func withTerminal(use func(fd int)) {
	if tty, err := os.Open("/dev/tty"); err == nil {
		defer tty.Close()
		use(int(tty.Fd()))
	}
}

// flushSignals waits until package signal has relayed a pending SIGINT or SIGTERM. Terminals and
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
// not sent to processes that have received Ctrl-C already. SIGHUP goes only to the command, because a
// daemon's children would die of it.
func (t *Tree) Signal(s syscall.Signal) { t.send(order{Signal: s}) }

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
