// Package systemd tells systemd how this process stands, if it was started by
// a unit with Type=notify; otherwise nothing is told to anybody.
//
//   - [Tell] says that it serves, or that it stops.
//   - [Watch] says that it lives, if the unit has WatchdogSec.
package systemd

import (
	"context"
	"log/slog"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
)

// What there is to tell.
const (
	Ready    = daemon.SdNotifyReady
	Stopping = daemon.SdNotifyStopping
)

// Tell passes a state on.
func Tell(log *slog.Logger, state string) {
	if _, err := daemon.SdNotify(false, state); err != nil {
		log.Warn("systemd can't be told how this process stands; it may take it for one that hangs", "state", state, "error", err)
	}
}

// Watch says that the process lives each time that alive has returned nil, until
// ctx ends. While alive doesn't return nothing is said, and systemd starts the
// process anew.
func Watch(ctx context.Context, log *slog.Logger, alive func(context.Context) error) {
	within, err := daemon.SdWatchdogEnabled(false)
	if err != nil {
		log.Warn("systemd's watchdog can't be served; it will take this process for one that hangs", "error", err)
	}
	if err != nil || within <= 0 {
		return
	}
	beat := time.NewTicker(within / 3)
	defer beat.Stop()
	for {
		if alive(ctx) == nil {
			Tell(log, daemon.SdNotifyWatchdog)
		}
		select {
		case <-ctx.Done():
			return
		case <-beat.C:
		}
	}
}
