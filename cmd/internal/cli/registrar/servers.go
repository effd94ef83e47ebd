package registrar

import (
	"slices"
	"syscall"

	"github.com/musterhq/muster/cmd/internal/support/procinfo"
	"github.com/musterhq/muster/internal/base/lazyregexp"
)

// These match the name under which a process runs.
var (
	quitServers = lazyregexp.New(`^(nginx|nginx-debug|openresty|php-fpm[0-9.]*):?$`)
	// Only PostgreSQL's children have titles. On SIGINT, one of them writes the final checkpoint.
	intServers = lazyregexp.New(`^(postgres|postmaster)$`)
	// A relay passes each signal on to its only child.
	relays = lazyregexp.New(`^(tini|tini-static|docker-init|dumb-init|catatonit|timeout|sudo)$`)
	shells = lazyregexp.New(`^(sh|ash|bash|dash|ksh|zsh)$`)
)

// ownSignal returns the signal that p needs for a graceful stop, or 0 if it is no known server.
// On SIGTERM, nginx and php-fpm drop their requests, and PostgreSQL waits for its idle clients.
func ownSignal(p procinfo.Process) syscall.Signal {
	switch name := p.Program(); {
	case quitServers.MatchString(name):
		return syscall.SIGQUIT
	case intServers.MatchString(name):
		return syscall.SIGINT
	case relays.MatchString(name):
		all, _ := procinfo.List()
		if i := slices.IndexFunc(all, func(c procinfo.Process) bool { return c.Parent == p.ID }); i >= 0 {
			return ownSignal(all[i])
		}
	}
	return 0
}

// servers returns the known servers that a process is, or that it runs through shells and relays.
// A server that another program has started is only that program's helper.
func servers(pid int, all []procinfo.Process) (found []procinfo.Process) {
	i := slices.IndexFunc(all, func(p procinfo.Process) bool { return p.ID == pid })
	if i < 0 {
		return nil
	}
	if ownSignal(all[i]) != 0 {
		return []procinfo.Process{all[i]}
	}

	if name := all[i].Program(); shells.MatchString(name) || relays.MatchString(name) {
		for _, child := range all {
			if child.Parent == pid {
				found = append(found, servers(child.ID, all)...)
			}
		}
	}
	return found
}
