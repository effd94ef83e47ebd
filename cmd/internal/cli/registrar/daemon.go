package registrar

import (
	"fmt"
	"log/slog"
	"os"
	"slices"
	"time"

	"github.com/musterhq/muster/cmd/internal/support/procinfo"
	"github.com/musterhq/muster/internal/process/sockets"
)

// daemonWait is how long a process that the command has left gets to open the port. Some servers
// open it only in the background.
const daemonWait = 3 * time.Second

// A daemonCheck finds out whether a command has put its server into the background.
type daemonCheck struct {
	ports   []uint16         // the registered TCP ports
	earlier []sockets.Socket // the listeners from before the command's start
}

func newDaemonCheck(ports []uint16) daemonCheck {
	earlier, _ := sockets.Listeners() // without the table, no listener is found later either
	return daemonCheck{ports, earlier}
}

// judge returns an error if the command, which has exited cleanly and of its own accord, has
// daemonized. A command that was listed may have handed its port to a successor, and keeps its exit code.
func (d daemonCheck) judge(wasListed bool, logger *slog.Logger) error {
	const remedy = "keep the server in the foreground, as with nginx -g 'daemon off;'"
	for deadline := time.Now().Add(daemonWait); ; <-time.After(portPoll / 10) {
		port, listens := d.leftListener()
		switch {
		case listens && !wasListed:
			return &ExitError{Code: 1, Why: fmt.Sprintf("the command daemonized: it has exited, "+
				"and a process that it left listens on port %d without being registered; stop that process, and %s",
				port, remedy)}
		case listens:
			logger.Warn("the command has exited, and a process that it left listens without being registered; "+remedy,
				"port", port)
			return nil
		case wasListed || !d.isPossible() || time.Now().After(deadline):
			return nil
		}
	}
}

// leftListener returns a registered port on which one of the command's processes listens.
func (d daemonCheck) leftListener() (port uint16, ok bool) {
	table, _ := sockets.Listeners() // see newDaemonCheck
	if found := onPorts(d.ports, commandListeners(d.ports, table, d.earlier)); len(found) > 0 {
		return found[0].Addr.Port(), true
	}
	return 0, false
}

// isPossible reports whether the service has a TCP port, and one of the command's processes still runs.
func (d daemonCheck) isPossible() bool {
	all, _ := procinfo.List()
	return len(d.ports) > 0 && slices.ContainsFunc(offspring(all, os.Getpid()), procinfo.Process.Running)
}
