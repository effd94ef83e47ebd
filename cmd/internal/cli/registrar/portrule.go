package registrar

import (
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
)

// listenWait is how long a command that listens nowhere gets no traffic. Its port may be nominal,
// or translated in a way that the socket table does not show.
const listenWait = time.Minute

// A portRule decides from a command's listeners whether it gets traffic. It does no I/O.
type portRule struct {
	ports    []uint16        // the registered TCP ports
	awaited  []uint16        // those that must listen while the command gets traffic
	listened map[uint16]bool // the awaited ports that have listened
	since    time.Time       // when the wait for a listener began
}

// judge returns the result for the ports that listen now. These are the registered ports that
// accept connections, and the command's other ports.
func (r *portRule) judge(open []uint16, now time.Time) probe.Result {
	// Another port may stand for a translated one, but it may also be a temporary one of a command
	// whose port is nominal. So when it closes, the wait begins anew.
	other := slices.IndexFunc(open, func(p uint16) bool { return !slices.Contains(r.ports, p) })
	if r.since.IsZero() || other >= 0 {
		r.since = now
	}
	for _, p := range r.awaited {
		r.listened[p] = r.listened[p] || slices.Contains(open, p)
	}

	closed := slices.IndexFunc(r.awaited, func(p uint16) bool { return r.listened[p] && !slices.Contains(open, p) })
	missing := slices.IndexFunc(r.awaited, func(p uint16) bool { return !r.listened[p] })
	switch {
	case closed >= 0:
		return refused("port %d has closed", r.awaited[closed])
	case missing < 0:
		return passed("port %d listens", r.awaited[0])
	case other >= 0:
		return passed("the command listens on port %d", open[other])
	case now.Sub(r.since) < listenWait:
		return refused("nothing listens on port %d yet; if it is nominal, add --check exec:true", r.awaited[missing])
	}
	return passed("nothing listens on port %d, so it is taken as nominal", r.awaited[missing])
}

func passed(format string, args ...any) probe.Result {
	return probe.Result{Status: registry.StatusPassing, Output: fmt.Sprintf(format, args...)}
}

func refused(format string, args ...any) probe.Result {
	return probe.Result{Status: registry.StatusCritical, Output: fmt.Sprintf(format, args...), Refused: true}
}
