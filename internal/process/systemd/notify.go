// Package systemd implements the systemd service protocols: readiness notification ([Notify]), the
// watchdog ([Watch]), slow and failed starts ([Waiting], [Startup], [StartFailed]), and keeping
// listening sockets open across restarts ([Store]). Outside a unit with Type=notify, notifications
// do nothing.
package systemd

import (
	"context"
	"log/slog"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
)

// States for Notify.
const (
	Ready    = daemon.SdNotifyReady
	Stopping = daemon.SdNotifyStopping
)

// Notify sends a state notification to systemd and logs any failure.
func Notify(log *slog.Logger, state string) {
	if state == Ready {
		started.Store(true)
	}
	send(log, state)
}

func send(log *slog.Logger, state string) {
	if _, err := daemon.SdNotify(false, state); err != nil {
		log.Warn("cannot notify systemd; it may treat this process as hung", "state", state, "error", err)
	}
}

// Watch sends a watchdog notification each time the alive function returns nil, until ctx is done.
// If that function hangs, the notifications stop and systemd restarts the process. Watch returns
// immediately if the unit has no WatchdogSec.
func Watch(ctx context.Context, log *slog.Logger, alive func(context.Context) error) {
	timeout, err := daemon.SdWatchdogEnabled(false)
	if err != nil {
		log.Warn("cannot read the watchdog settings; systemd will treat this process as hung", "error", err)
	}
	if err != nil || timeout <= 0 {
		return
	}
	beat := time.NewTicker(timeout / 3)
	defer beat.Stop()
	for {
		if alive(ctx) == nil {
			Notify(log, daemon.SdNotifyWatchdog)
		}
		select {
		case <-ctx.Done():
			return
		case <-beat.C:
		}
	}
}
