//go:build unix

package proctree

import (
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/musterhq/muster/cmd/internal/support/procinfo"
)

func userSignals() []os.Signal { return []os.Signal{syscall.SIGUSR1, syscall.SIGUSR2} }

// A Job is a running command and the processes that belong to it.
type Job struct {
	Command   int
	List      func() ([]procinfo.Process, bool) // includes the command; false if they are not known
	SignalAll func(syscall.Signal)
}

// Forward sends s to the processes for which it is meant. SIGHUP goes to the command alone, because
// it asks a server to reload, but would kill the server's workers. So does a watchdog's SIGABRT.
// SIGUSR1 and SIGUSR2 spare the processes that they would kill, unless the command is one of them.
//
// If catchUp is not nil, it can be called when the command has exited. It sends s to the processes
// that were spared, so that a wrapper script does not leave its program behind.
func (j Job) Forward(s syscall.Signal) (catchUp func(Exit)) {
	switch s {
	case syscall.SIGHUP:
		signalAll([]int{j.Command}, s)
		return func(Exit) { j.SignalAll(s) }
	case syscall.SIGABRT:
		signalAll([]int{j.Command}, s)
	case syscall.SIGUSR1, syscall.SIGUSR2:
		spared, sent := j.signalHandlers(s), time.Now()
		return func(e Exit) {
			if e.Signal == s || time.Since(sent) < ReactionTime {
				signalRunning(spared, s)
			}
		}
	default:
		j.SignalAll(s)
	}
	return nil
}

// signalHandlers sends s to the processes that handle it, and returns the others. If s would kill
// the command itself, all processes get it.
func (j Job) signalHandlers(s syscall.Signal) (spared []procinfo.Process) {
	processes, _ := j.List()
	commandSurvives := slices.ContainsFunc(processes, func(p procinfo.Process) bool {
		return p.ID == j.Command && (p.Ignores(s) || p.Handles(s))
	})
	if !commandSurvives {
		j.SignalAll(s)
		return nil
	}

	// Handles can wait, and the command's reaction is timed from the return, so the signals come last.
	var handlers []procinfo.Process
	for _, p := range processes {
		if p.ID == j.Command || p.Handles(s) {
			handlers = append(handlers, p)
		} else {
			spared = append(spared, p)
		}
	}
	signalRunning(handlers, s)
	return spared
}

// signalRunning sends s to those of the processes that have not exited.
func signalRunning(processes []procinfo.Process, s syscall.Signal) {
	for _, p := range processes {
		if p.Running() {
			_ = syscall.Kill(p.ID, s) // it may have exited since
		}
	}
}
