package ctl

import (
	"context"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
)

// hangUpTime is how long after SIGHUP a terminal may take to close. A shell signals its jobs first.
const hangUpTime = 2 * time.Second

// catchReloads returns a channel that is signalled on SIGHUP until ctx ends. If the signal means that
// the terminal has closed, it still ends this process.
func catchReloads(ctx context.Context) <-chan struct{} {
	if signal.Ignored(syscall.SIGHUP) {
		return nil // under nohup, the job must inherit that
	}

	reloads, signals := make(chan struct{}, 1), make(chan os.Signal, 1)
	hadTerminal := hasTerminal()
	signal.Notify(signals, syscall.SIGHUP)
	go func() {
		defer signal.Stop(signals)
		var checkAgain <-chan time.Time
		for {
			select {
			case <-ctx.Done():
				return
			case <-signals:
				checkAgain = time.After(hangUpTime)
				chanutil.Signal(reloads)
			case <-checkAgain:
			}
			if hadTerminal && !hasTerminal() {
				os.Exit(128 + int(syscall.SIGHUP)) // the guard kills the job
			}
		}
	}()
	return reloads
}

func hasTerminal() bool {
	tty, err := os.Open("/dev/tty")
	return err == nil && tty.Close() == nil
}
