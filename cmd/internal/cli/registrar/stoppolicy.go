package registrar

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// stopSignalNames lists the values of --stop-signal.
const stopSignalNames = "TERM, INT, QUIT, USR1, USR2 or WINCH"

// A stopPolicy says how the wrapped command is stopped. The zero value forwards SIGTERM or SIGINT to
// the command's process group.
type stopPolicy struct {
	signal syscall.Signal // if not 0, it replaces the received signal
	mixed  bool           // the group gets the signal only after the command has exited
}

// parseStopPolicy parses the values of --stop-signal and --kill-mode.
func parseStopPolicy(signal, killMode string) (stopPolicy, error) {
	p := stopPolicy{mixed: killMode == "mixed"}
	if !p.mixed && killMode != "group" {
		return p, fmt.Errorf("invalid --kill-mode %s: use group or mixed", killMode)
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

// requests returns the signals that request a stop.
func (p stopPolicy) requests() []os.Signal {
	return []os.Signal{syscall.SIGINT, syscall.SIGTERM, cmp.Or(p.signal, syscall.SIGTERM)}
}

func (p stopPolicy) isRequest(s os.Signal) bool { return slices.Contains(p.requests(), s) }
