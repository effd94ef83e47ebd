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
