//go:build unix && !linux

package proctree

import (
	"os/signal"
	"syscall"
	"time"
)

const getTermios, setTermios = syscall.TIOCGETA, syscall.TIOCSETA

func adoptDescendants(*syscall.SysProcAttr) {}

func takeOwnersName() {}

func dieAtOnce(syscall.Signal) {}

// withoutSignal leaves s ignored, because package os/signal cannot restore the default action.
func withoutSignal(s syscall.Signal, do func()) {
	signal.Ignore(s)
	do()
}

// suspend suspends the whole process group. Only Linux calls it for this process alone.
func suspend(bool) {
	signalAll([]int{0}, syscall.SIGTSTP)
	time.Sleep(100 * time.Millisecond) // the signal may reach another thread
}

func descendants(bool) (pids []int, ok bool) { return nil, false }
