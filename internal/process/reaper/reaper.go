// Package reaper lets a process collect the orphans that it adopts, as PID 1 must, without taking
// the exit status of a command that it runs itself. Code that may run in such a process starts its
// commands with [Run].
package reaper

import (
	"os/exec"
	"sync"
)

// These are global, because the kernel keeps one set of children for the whole process.
var (
	starting sync.RWMutex // read-locked while a child may exist that awaited does not list yet
	awaited  sync.Map     // its keys are the process IDs of the commands in Run
)

// Run is like cmd.Run, but keeps [Collect] from taking the result.
func Run(cmd *exec.Cmd) error {
	if err := start(cmd); err != nil {
		return err
	}
	defer awaited.Delete(cmd.Process.Pid)
	return cmd.Wait()
}

func start(cmd *exec.Cmd) error {
	starting.RLock()
	defer starting.RUnlock()

	err := cmd.Start()
	if err == nil {
		awaited.Store(cmd.Process.Pid, nil)
	}
	return err
}
