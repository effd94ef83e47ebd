package registrar

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/cmd/internal/support/procinfo"
	lib "github.com/musterhq/muster/registrar"
)

// To let running requests finish, the default kill mode signals each process once, in this order:
//
//  1. The command. Once that has exited, each process of its group that has no parent there, so
//     that a program is treated alike with and without a wrapper that dies of the signal.
//  2. If a registered port still listens a second later, the processes of the group that handle the
//     signal, except for the workers of a server that is stopping.
//  3. The rest of the group, once the ports have no connection after that second, or half of
//     --stop-timeout has passed.
//  4. If the sidecar is PID 1, every other process, with SIGTERM, once the command has exited.
//
// Until step 4, processes that a signal handler starts in order to clean up are spared. If the
// ports are translated, those on which the group listens count instead. The sidecar does not wait
// for processes that ignore the signal. Without /proc, it waits for the others only as PID 1.

// stopSignalNames lists the values of --stop-signal.
const stopSignalNames = "TERM, INT, QUIT, USR1, USR2 or WINCH"

// These are the values of --kill-mode.
const (
	killAuto  = "auto"  // the command gets the signal first, and its group as the ports show a need
	killGroup = "group" // the whole group gets it at once
	killMixed = "mixed" // the group gets it only after the command has exited
)

// A stopPolicy says when and how the wrapped command is stopped.
type stopPolicy struct {
	signal syscall.Signal // if not 0, it replaces the received signal
	mode   string
	ports  []uint16 // the registered TCP ports
	// followsTTL extends the drain delay to a DNS TTL that the service has set.
	followsTTL bool
}

// parseStopPolicy parses the values of --stop-signal and --kill-mode for a service with the ports.
func parseStopPolicy(signal, killMode string, ports map[string]lib.Port) (stopPolicy, error) {
	p := stopPolicy{mode: killMode}
	if !slices.Contains([]string{killAuto, killGroup, killMixed}, killMode) {
		return p, fmt.Errorf("invalid --kill-mode %s: use auto, group or mixed", killMode)
	}
	for _, port := range ports {
		if port.Proto == "tcp" {
			p.ports = append(p.ports, uint16(port.Number))
		}
	}
	if signal == "" {
		return p, nil
	}

	p.signal = unix.SignalNum("SIG" + strings.TrimPrefix(strings.ToUpper(signal), "SIG"))
	switch p.signal {
	case syscall.SIGTERM, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGWINCH:
		return p, nil
	}
	return p, fmt.Errorf("invalid --stop-signal %s: use %s", signal, stopSignalNames)
}

// signalFor returns the signal that stops a process, after the sidecar has received the given one.
func (p stopPolicy) signalFor(process procinfo.Process, received syscall.Signal) syscall.Signal {
	if received != syscall.SIGINT { // a known server's own signal means something else to others
		received = syscall.SIGTERM
	}
	return cmp.Or(p.signal, ownSignal(process), received)
}

// stopsOn reports whether s is the stop signal of cmd, or of a known server that it runs now.
func (p stopPolicy) stopsOn(s os.Signal, cmd *child) bool {
	if cmd == nil || p.signal != 0 {
		return s == p.signal
	}
	all, _ := procinfo.List()
	return slices.ContainsFunc(servers(cmd.pid, all), func(server procinfo.Process) bool {
		return ownSignal(server) == s
	})
}

// requests returns the signals that request a stop of any command.
func (p stopPolicy) requests() []os.Signal {
	return []os.Signal{syscall.SIGINT, syscall.SIGTERM, cmp.Or(p.signal, syscall.SIGTERM)}
}

func (p stopPolicy) isRequest(s os.Signal) bool { return slices.Contains(p.requests(), s) }
