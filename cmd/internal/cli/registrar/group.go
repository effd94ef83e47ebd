package registrar

import (
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/cmd/internal/support/procinfo"
)

// A group is the command's process group. Its ID is that of the command.
type group int

// members returns the group's processes, or false if they are not known.
func (g group) members() ([]procinfo.Process, bool) {
	all, ok := procinfo.List()
	return slices.DeleteFunc(all, func(p procinfo.Process) bool { return p.Group != int(g) }), ok
}

// membersAndServers is like members, but adds the known servers that the command runs. Behind a
// script, php-fpm leaves the group.
func (g group) membersAndServers() ([]procinfo.Process, bool) {
	all, ok := procinfo.List()
	known := servers(int(g), all)
	return slices.DeleteFunc(all, func(p procinfo.Process) bool {
		return p.Group != int(g) && !slices.ContainsFunc(known, p.Is)
	}), ok
}

func (g group) signal(s syscall.Signal) {
	_ = unix.Kill(-int(g), s) // the group may be empty
}

// signalHandlers sends s to the members that handle it, and returns the others. If s would kill the
// command itself, all members get it, so that a wrapper does not leave its program behind.
func (g group) signalHandlers(s syscall.Signal) (spared []procinfo.Process) {
	members, _ := g.members()
	commandSurvives := slices.ContainsFunc(members, func(p procinfo.Process) bool {
		return p.ID == int(g) && (p.Ignores(s) || p.Handles(s))
	})
	if !commandSurvives {
		g.signal(s)
		return nil
	}

	// Handles can wait, and the command's reaction is timed from the return, so the signals come last.
	var handlers []procinfo.Process
	for _, p := range members {
		if p.ID == int(g) || p.Handles(s) {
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
			_ = unix.Kill(p.ID, s) // it may have exited since
		}
	}
}
