//go:build unix

package proctree

import (
	"errors"
	"os"
	"os/signal"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// A Terminal is the state of this process's terminal, if it has one, before a command starts.
type Terminal struct {
	settings *unix.Termios
	held     bool // this process was in the foreground
}

// SaveTerminal records the terminal's state.
func SaveTerminal() Terminal {
	t := Terminal{held: InForeground()}
	withTerminal(func(fd int) { t.settings, _ = unix.IoctlGetTermios(fd, getTermios) })
	return t
}

// Restore is called when the command has exited. It takes the terminal back from the command's
// process group, which is 0 if it has none of its own, or from a group that no longer exists. A
// calling script could otherwise neither read nor be interrupted.
//
// Like a shell, it also restores the settings if the command was killed, perhaps at a password
// prompt. It ignores settings without echo, which belong to another program, such as a pager.
func (t Terminal) Restore(group int, e Exit) {
	if holder := foregroundGroup(); holder > 0 {
		if holder == group || (t.held && errors.Is(syscall.Kill(-holder, 0), syscall.ESRCH)) {
			setForeground(syscall.Getpgrp())
		}
	}

	// A background process would be suspended for the change.
	if e.Signal != 0 && t.settings != nil && t.settings.Lflag&unix.ECHO != 0 && InForeground() {
		withTerminal(func(fd int) { _ = unix.IoctlSetTermios(fd, setTermios, t.settings) })
	}
}

// OwnGroup returns the attributes of a command that leads a new process group. If this process
// reads from its terminal, the group is put in the foreground. The caller must pass the command's
// suspensions to [FollowSuspension], and its own to [SuspendWith].
func OwnGroup() *syscall.SysProcAttr {
	holder, err := unix.IoctlGetInt(syscall.Stdin, unix.TIOCGPGRP)
	return &syscall.SysProcAttr{Setpgid: true, Foreground: err == nil && holder == syscall.Getpgrp()}
}

// FollowSuspension is called when s has suspended the leader of a group from [OwnGroup]. The shell
// watches only this process, which must therefore be suspended too. It returns once resumed.
func FollowSuspension(group int, s syscall.Signal) {
	switch holder := foregroundGroup(); {
	case holder < 0:
	case s == syscall.SIGTTIN || s == syscall.SIGTTOU: // the command needs the terminal
		if !InForeground() {
			suspend(true)
		}
		if InForeground() {
			resume(group)
		}
	case holder != group:
	case s == syscall.SIGTSTP:
		suspend(true)
		resume(group)
	default:
		// Whoever sent SIGSTOP will resume only the command. Until then, keys must still have an effect.
		setForeground(syscall.Getpgrp())
	}
}

// resume continues a group, in the foreground if this process is there.
func resume(group int) {
	if InForeground() {
		setForeground(group)
	}
	signalAll([]int{-group}, syscall.SIGCONT)
}

// CatchSuspensions returns a channel that receives SIGTSTP from now on. It catches nothing on systems
// where this process could not suspend itself afterwards.
func CatchSuspensions() <-chan os.Signal {
	caught := make(chan os.Signal, 1)
	if runtime.GOOS == "linux" {
		signal.Notify(caught, syscall.SIGTSTP)
	}
	return caught
}

// SuspendWith suspends a group and this process, and returns when both have been resumed.
func SuspendWith(group int) {
	signalAll([]int{-group}, syscall.SIGTSTP)
	suspend(false)
	signalAll([]int{-group}, syscall.SIGCONT)
}

// InForeground reports whether this process receives the signals of its terminal, such as Ctrl-C.
func InForeground() bool { return foregroundGroup() == syscall.Getpgrp() }

// foregroundGroup returns the process group that holds the terminal, or -1 without a terminal.
func foregroundGroup() int {
	group := -1
	withTerminal(func(fd int) {
		if holder, err := unix.IoctlGetInt(fd, unix.TIOCGPGRP); err == nil {
			group = holder
		}
	})
	return group
}

func setForeground(group int) {
	withTerminal(func(fd int) {
		// SIGTTOU would suspend a background process for this. The call fails if the group is gone.
		withoutSignal(syscall.SIGTTOU, func() { _ = unix.IoctlSetPointerInt(fd, unix.TIOCSPGRP, group) })
	})
}

// withTerminal calls use with this process's terminal, if it has one.
func withTerminal(use func(fd int)) {
	if tty, err := os.Open("/dev/tty"); err == nil {
		defer tty.Close()
		use(int(tty.Fd()))
	}
}
