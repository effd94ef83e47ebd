package registrar

import (
	"errors"
	"io/fs"
	"slices"

	"github.com/musterhq/muster/cmd/internal/support/procinfo"
	"github.com/musterhq/muster/internal/process/sockets"
)

// A traffic observes the ports of a stopping command. What it cannot see may be a connection.
type traffic struct {
	ports   []uint16
	holders []holder // as they were when the stop began
}

// A holder is a process that listens on a port.
type holder struct {
	pid  int
	port uint16
}

// observe returns the traffic of the registered ports. If the processes listen on none of them, the
// ports are translated, and it observes those on which they do or may listen.
func observe(registered []uint16, processes []procinfo.Process) traffic {
	listeners, _ := sockets.Listeners()
	exact, translated := traffic{ports: registered}, traffic{}
	for _, p := range processes {
		held, err := sockets.HeldBy(p.ID, slices.Concat(listeners, sockets.ForeignListeners(p.ID)))
		if isHidden(p, err) {
			own, _ := sockets.HeldBy(sockets.Self, listeners)
			for _, s := range listeners {
				if !slices.Contains(own, s) {
					translated.ports = append(translated.ports, s.Addr.Port())
				}
			}
		}
		for _, s := range held {
			translated.ports = append(translated.ports, s.Addr.Port())
			translated.holders = append(translated.holders, holder{p.ID, s.Addr.Port()})
			if exact.includes(s) {
				exact.holders = append(exact.holders, holder{p.ID, s.Addr.Port()})
			}
		}
	}

	if len(registered) == 0 || len(translated.ports) == 0 || exact.listens(processes...) {
		return exact
	}
	slices.Sort(translated.ports)
	translated.ports = slices.Compact(translated.ports)
	return translated
}

func (t traffic) includes(s sockets.Socket) bool { return slices.Contains(t.ports, s.Addr.Port()) }

// listens reports whether the socket table shows that one of the processes listens on a port.
func (t traffic) listens(processes ...procinfo.Process) bool {
	listeners, _ := sockets.Listeners()
	return slices.ContainsFunc(processes, func(p procinfo.Process) bool {
		all := slices.Concat(listeners, sockets.ForeignListeners(p.ID))
		return mayHold(p, slices.DeleteFunc(all, func(s sockets.Socket) bool { return !t.includes(s) }))
	})
}

// listened reports whether p listened on one of the ports when the stop began.
func (t traffic) listened(p procinfo.Process) bool {
	return slices.ContainsFunc(t.holders, func(h holder) bool { return h.pid == p.ID })
}

// hasClosed reports whether p has closed a port since the stop began. Another, such as that of its
// metrics, may stay open until it exits.
func (t traffic) hasClosed(p procinfo.Process) bool {
	return slices.ContainsFunc(t.holders, func(h holder) bool {
		return h.pid == p.ID && !traffic{ports: []uint16{h.port}}.listens(p)
	})
}

// mayBeConnected reports whether one of the processes may have a connection on one of the ports.
func (t traffic) mayBeConnected(processes []procinfo.Process) bool {
	return slices.ContainsFunc(t.ports, func(port uint16) bool {
		connections, err := sockets.Connections(port)
		return err != nil || slices.ContainsFunc(processes, func(p procinfo.Process) bool {
			return mayHold(p, connections) || mayHold(p, sockets.ForeignConnections(p.ID, port))
		})
	})
}

// mayHold reports whether p may have one of the sockets open. The port alone does not show that,
// because another copy of the service may use it at another address.
func mayHold(p procinfo.Process, among []sockets.Socket) bool {
	if len(among) == 0 {
		return false
	}
	held, err := sockets.HeldBy(p.ID, among)
	return len(held) > 0 || isHidden(p, err)
}

// isHidden reports whether an error of HeldBy means that p has sockets that cannot be seen.
func isHidden(p procinfo.Process, err error) bool {
	return errors.Is(err, fs.ErrPermission) && p.Running()
}
