package registrar

import (
	"context"
	"errors"
	"os"
	"runtime"
	"sync"
	"time"

	"github.com/musterhq/muster/cmd/internal/support/procinfo"
	"github.com/musterhq/muster/internal/base/retry"
)

// maxTTLWait limits the wait for a DNS TTL. With the default --stop-timeout, the whole stop then
// fits into the 90 seconds that systemd allows.
const maxTTLWait = 30 * time.Second

// drain takes the instances out of traffic, and returns when their clients have had time to move.
func (l *shutdown) drain(ctx context.Context) error {
	if !l.policy.followsTTL {
		return l.reg.Drain(ctx)
	}

	var (
		expiry  time.Duration
		unknown error
		reading sync.WaitGroup
	)
	ctx, cancel := context.WithCancel(ctx)
	defer reading.Wait()
	defer cancel()
	reading.Go(func() { expiry, unknown = l.reg.DNSExpiry(ctx) })

	// The status lags behind the cluster, so an instance may show as listed only after its drain.
	isListed := func() bool { return len(l.reg.Status().Registered) > 0 }
	wasListed := isListed()
	if err := l.reg.Drain(ctx); err != nil || (!wasListed && !isListed()) {
		return err
	}
	reading.Wait()
	if unknown != nil && !errors.Is(unknown, context.Canceled) {
		l.logger.Warn("cannot read the service's DNS TTL, so the drain does not wait for it", "error", unknown)
	}

	delay := *l.reg.Config().Drain.Delay
	wait := ttlWait(delay, expiry, isContainersCommand() || isSupervisordsCommand())
	if wait < expiry {
		l.logger.Warn("cached DNS answers will outlast the drain; lower the service's DNS TTL, "+
			"or set --drain-delay and allow that much more time for the stop", "drain", wait, "needed", expiry)
	}
	if wait > delay {
		l.logger.Info("waiting for the service's DNS TTL", "drain", wait)
		retry.Sleep(ctx, wait-delay)
	}
	return nil
}

// ttlWait returns how long a drain lasts if cached answers expire after expiry. It is no more than
// the delay where a kill follows after ten seconds, as with `docker stop` and supervisord.
func ttlWait(delay, expiry time.Duration, isKilledSoon bool) time.Duration {
	if isKilledSoon {
		return delay
	}
	return max(delay, min(expiry, maxTTLWait))
}

func isSupervisordsCommand() bool { return os.Getenv("SUPERVISOR_ENABLED") != "" }

// hostPIDNamespace names the kernel's initial PID namespace, whose inode number is fixed.
const hostPIDNamespace = "pid:[4026531836]"

// isContainersCommand reports whether this process is PID 1, or was started by a container's init,
// possibly through wrappers. A container that runs systemd counts as a host.
func isContainersCommand() bool {
	if isPID1() || !procinfo.Available() {
		return isPID1() || (runtime.GOOS == "linux" && os.Getppid() == 1)
	}
	if namespace, _ := os.Readlink("/proc/self/ns/pid"); namespace == hostPIDNamespace {
		return false
	}

	parent, ok := procinfo.Read(os.Getppid())
	for ok && parent.ID != 1 && isWrapper(parent) {
		parent, ok = procinfo.Read(parent.Parent)
	}
	return parent.ID == 1 && parent.Name != "systemd"
}
