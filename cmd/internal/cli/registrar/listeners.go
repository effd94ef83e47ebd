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
// the earlier ones may be theirs. Daemons, which are orphans in another session, count only with the
// registered ports.
func commandListeners(registered []uint16, table, earlier []sockets.Socket) (found []sockets.Socket) {
	all, known := procinfo.List()
	self, _ := procinfo.Read(os.Getpid())
	attached := offspring(slices.DeleteFunc(slices.Clone(all), func(p procinfo.Process) bool {
		return p.Parent == self.ID && p.Session != self.Session
	}), os.Getpid())

	for _, p := range offspring(all, os.Getpid()) {
		held, err := sockets.HeldBy(p.ID, slices.Concat(table, sockets.ForeignListeners(p.ID)))
		if !slices.ContainsFunc(attached, p.Is) {
			held = onPorts(registered, held)
		}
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

// onPorts returns those listeners that have one of the ports. It changes the slice.
func onPorts(ports []uint16, listeners []sockets.Socket) []sockets.Socket {
	return slices.DeleteFunc(listeners, func(s sockets.Socket) bool { return !slices.Contains(ports, s.Addr.Port()) })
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
