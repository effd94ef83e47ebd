package registrar

import (
	"slices"
	"syscall"

	"github.com/musterhq/muster/cmd/internal/support/procinfo"
	"github.com/musterhq/muster/internal/base/lazyregexp"
)

// knownServers lists the servers that SIGTERM does not stop gracefully, by the name under which they
// run. Each signal is the STOPSIGNAL of the server's container image. On SIGTERM, PostgreSQL waits
// for its idle clients, and the others drop their requests.
var knownServers = []struct {
	name   *lazyregexp.Regexp
	signal syscall.Signal
}{
	{lazyregexp.New(`^(nginx|nginx-debug|openresty|php-fpm[0-9.]*):?$`), syscall.SIGQUIT},
	{lazyregexp.New(`^(apache2|httpd)([.-](event|prefork|worker))?$`), syscall.SIGWINCH},
	{lazyregexp.New(`^haproxy$`), syscall.SIGUSR1},
	// Only PostgreSQL's children have titles. On SIGINT, one of them writes the final checkpoint.
	{lazyregexp.New(`^(postgres|postmaster)$`), syscall.SIGINT},
}

// These match the name under which a process runs.
var (
	// A relay passes each signal on to its only child.
	relays = lazyregexp.New(`^(tini|tini-static|docker-init|dumb-init|catatonit|timeout|sudo)$`)
	shells = lazyregexp.New(`^(sh|ash|bash|dash|ksh|zsh)$`)
)

// ownSignal returns the signal that p needs for a graceful stop, or 0 if it is no known server.
func ownSignal(p procinfo.Process) syscall.Signal {
	name := p.Program()
	for _, server := range knownServers {
		// A name proves little: BusyBox's httpd ignores SIGWINCH. So does a Go program, although its
		// runtime catches every signal, even SIGVTALRM.
		if server.name.MatchString(name) && p.Handles(server.signal) && !p.Catches(syscall.SIGVTALRM) {
			return server.signal
		}
	}

	if relays.MatchString(name) {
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

	if isWrapper(all[i]) {
		for _, child := range all {
			if child.Parent == pid {
				found = append(found, servers(child.ID, all)...)
			}
		}
	}
	return found
}

// isWrapper reports whether p is a shell or a relay.
func isWrapper(p procinfo.Process) bool {
	name := p.Program()
	return shells.MatchString(name) || relays.MatchString(name)
}
