package systemd

import (
	"context"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/procfs"

	"github.com/musterhq/muster/internal/base/clip"
	"github.com/musterhq/muster/internal/base/retry"
)

// ExitConfig is the exit code after which the packaged units do not restart a process. It is
// EX_CONFIG of sysexits.h. The code of a usage error would not do, because a panic has it too.
const ExitConfig = 78

// bootPatience is how long a process that waits for its cluster may hold up the boot.
const bootPatience = 5 * time.Second

// longestBoot is how long the host counts as booting for a process that cannot ask systemd.
const longestBoot = 5 * time.Minute

// maxStatus limits the bytes of a status text.
const maxStatus = 1000

// started records that the process has reported that it is ready.
var started atomic.Bool

func supervised() bool { return os.Getenv("NOTIFY_SOCKET") != "" }

// Booting reports whether systemd runs this process as part of the host's boot.
func Booting(ctx context.Context) bool {
	if !supervised() {
		return false
	}
	state := query(ctx, "is-system-running")
	if state == "unknown\n" { // dbus-daemon refuses the users of DynamicUser=
		return startedAt(os.Getpid())-startedAt(1) < longestBoot
	}
	return state == "starting\n" || state == "initializing\n"
}

// startedAt returns how long after the kernel a process started, or 0 if that is hidden.
func startedAt(pid int) time.Duration {
	const tick = 10 * time.Millisecond
	p, err := procfs.NewProc(pid)
	if err != nil {
		return 0
	}
	stat, _ := p.Stat() // zero on failure
	return time.Duration(stat.Starttime) * tick
}

// ShuttingDown reports whether systemd is shutting the host down or rebooting it.
func ShuttingDown(ctx context.Context) bool { return query(ctx, "is-system-running") == "stopping\n" }

// Waiting is called before a start that may have to wait for the cluster, and returns the function
// that reports readiness. If the wait is long, 'systemctl status' shows the reason.
//
// A host must finish booting without its cluster, so during the boot a long wait counts as ready.
// At other times it does not, because a rolling restart must stop at a member that does not return.
func Waiting(ctx context.Context, log *slog.Logger, reason string) (ready func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	var announced bool
	wg.Go(func() {
		if !supervised() || !retry.Sleep(ctx, bootPatience) {
			return
		}
		send(log, "STATUS="+reason)
		releaseBoot(ctx, log, reason)
		announced = true
	})
	return func() {
		cancel()
		wg.Wait()
		if announced {
			send(log, "STATUS=")
		}
		Notify(log, Ready)
	}
}

// releaseBoot reports readiness if the host is booting, and returns whether it did.
func releaseBoot(ctx context.Context, log *slog.Logger, reason string) bool {
	if !Booting(ctx) {
		return false
	}
	log.Warn("letting the boot continue", "reason", reason)
	send(log, Ready)
	return true
}

// StartFailed shows why the process is about to exit in 'systemctl status', and reports whether it
// should exit with [ExitConfig]. That is so if it never became ready and the cause is permanent.
// During the boot no cause is permanent, because a later unit may still provide a file.
func StartFailed(reason string, permanent bool) bool {
	if !supervised() || started.Load() {
		return false
	}
	send(slog.New(slog.DiscardHandler), "STATUS="+clip.Valid(reason, maxStatus))
	return permanent && !Booting(context.Background())
}
