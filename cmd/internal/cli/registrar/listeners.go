package registrar

import (
	"errors"
	"io/fs"
	"os"
	"slices"

	"github.com/musterhq/muster/cmd/internal/support/procinfo"
	"github.com/musterhq/muster/internal/process/sockets"
)

// commandListeners returns the listeners of the command's processes, in any network namespace. If
// some cannot be inspected, as after a change of user, each listener of the table that is not among
// the earlier ones may be theirs. Daemons, which are orphans in another session, count only on request.
func commandListeners(table, earlier []sockets.Socket, withDaemons bool) (found []sockets.Socket) {
	all, known := procinfo.List()
	if !withDaemons {
		self, _ := procinfo.Read(os.Getpid())
		all = slices.DeleteFunc(all, func(p procinfo.Process) bool {
			return p.Parent == self.ID && p.Session != self.Session
		})
	}
	for _, p := range offspring(all, os.Getpid()) {
		held, err := sockets.HeldBy(p.ID, slices.Concat(table, sockets.ForeignListeners(p.ID)))
		found = append(found, held...)
		known = known && (!errors.Is(err, fs.ErrPermission) || !p.Running())
	}
	if known {
		return found
	}

	own, _ := sockets.HeldBy(sockets.Self, table) // for metrics and the API
	for _, s := range table {
		if !slices.Contains(earlier, s) && !slices.Contains(own, s) {
			found = append(found, s)
		}
	}
	return found
}

// listenersOn returns the listeners of the command's processes and daemons on the given ports.
func listenersOn(ports []uint16, table, earlier []sockets.Socket) []sockets.Socket {
	isOther := func(s sockets.Socket) bool { return !slices.Contains(ports, s.Addr.Port()) }
	return slices.DeleteFunc(commandListeners(table, earlier, true), isOther)
}

// offspring returns the descendants of a process. Those of the sidecar include the command's
// orphans, because it adopts them.
func offspring(all []procinfo.Process, root int) (found []procinfo.Process) {
	isFound := map[int]bool{}
	for before := -1; before < len(found); {
		before = len(found)
		for _, p := range all {
			if !isFound[p.ID] && (p.Parent == root || isFound[p.Parent]) {
				isFound[p.ID], found = true, append(found, p)
			}
		}
	}
	return found
}
