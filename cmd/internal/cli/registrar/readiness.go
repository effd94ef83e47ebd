package registrar

import (
	"context"
	"sync"

	"github.com/musterhq/muster/internal/process/systemd"
)

const enrollingReason = "waiting for the cluster, to enroll this host"

// reportStart tells systemd how the start proceeds. It must be called before the agent is opened,
// and opened afterwards. The function stop ends the reports.
func (s *service) reportStart(ctx context.Context) (opened, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	if s.reload != nil {
		// A file lists a host's services, and one that fails must not fail the unit of them all.
		return systemd.Waiting(ctx, s.logger, enrollingReason), cancel
	}

	reason := enrollingReason
	if s.cfg.Identity == nil || s.cfg.Identity.Profile != nil {
		reason = "connecting to the cluster"
	}
	startup := systemd.NewStartup(systemd.Progress{Reason: reason, External: true})
	s.cfg.Startup = startup

	var wg sync.WaitGroup
	wg.Go(func() {
		// With NotifyAccess=all, the command reports its own readiness and status.
		if len(s.command) == 0 || !systemd.ChildrenMayNotify(ctx) {
			startup.Report(ctx, s.logger)
		}
	})
	return func() {}, func() {
		cancel()
		wg.Wait()
	}
}
