package registrar

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/client/localnode"
	"github.com/musterhq/muster/internal/registry"
)

// A reconciler makes the store match the desired state, under the lease of its leaseHolder. Except
// for its atomic fields, it is used only by the goroutine of Registrar.run.
type reconciler struct {
	store  Store
	logger *slog.Logger
	random func() float64
	ttl    time.Duration // the configured TTL of the lease, which bounds the backoff
	// awaits reports whether the registrar is still waiting for the named source of services to
	// make its first call to Set.
	awaits func(source string) bool
	// nodeAddr returns this host's address.
	nodeAddr  func() (string, error)
	hostAgent hostAgent

	lease    *leaseHolder
	former   formerLease
	rebooted bool // the lease was reclaimed after a reboot
	// Set once this pass has hit a permission error and rechecked the lease.
	leaseChecked bool
	// removedEarlier is set once a drain has removed a leftover record. Such a record was written
	// by an earlier registrar of this node, under another lease.
	removedEarlier atomic.Bool

	instances instanceTable
	// crashes is a copy of the sources' reports, which each call of noteCrashes replaces.
	crashes map[registry.Ref]crashReport
	copies  *copyNames // safe for concurrent use
	typos   typos

	// synced is set while the instances' stored records match the store. If it is false, the next
	// pass rereads all records.
	synced    bool
	resyncAt  time.Time
	readRev   int64     // a revision from before the last reread
	healthDue time.Time // when a postponed write, usually of health, is due

	failures int
	retryAt  time.Time
	lastErr  error
}

// resyncEvery is the interval between routine rereads of all records.
const resyncEvery = 60 * time.Second

const (
	minBackoff = 200 * time.Millisecond
	maxBackoff = 10 * time.Second
)

// backoff returns the jittered delay after a number of consecutive failures.
func (rc *reconciler) backoff(failures int) time.Duration {
	b := retry.Jittered(minBackoff, min(maxBackoff, rc.ttl/3))
	b.Rand = rc.random
	return b.Delay(failures - 1)
}

// step does the work that is due, and returns the time at which it should be called again. The
// second result is true if the stored records are current enough that clients will not be directed
// to the wrong instances. step reads the desired state only after it has confirmed the lease. After
// a failure, step does nothing until the backoff has passed.
func (rc *reconciler) step(
	ctx context.Context, desired func() map[registry.Ref]desiredRecord, now func() time.Time,
) (next time.Time, done bool) {
	defer rc.instances.prune()
	if rc.lease.file.unverified != nil && len(desired()) == 0 {
		_ = rc.reclaim(ctx, nil) // on failure, the next call of step tries again
	}
	if !rc.lease.inUse() {
		wanted := len(desired()) > 0
		rc.updateSpare(wanted)
		if !wanted {
			return rc.stepWithoutServices(ctx, now), true
		}
	}
	began := now()
	if rc.retryAt.After(began) {
		return rc.retryAt, false
	}
	err := rc.runPass(ctx, desired, now)
	if ctx.Err() != nil {
		rc.synced = rc.synced && err == nil // a canceled write may have been applied
		return now(), false
	}
	if err != nil {
		rc.failures++
		pause := rc.backoff(rc.failures)
		if localnode.RefusalOf(err) != nil {
			err, pause = nameServices(err, desired()), min(pause, grantPoll)
		}
		if rc.failures == 1 || err.Error() != errorText(rc.lastErr) {
			rc.logger.Warn("registration failed; retrying", "error", err, "failures", rc.failures)
		}
		rc.lastErr = err
		// Reread everything after reconnecting. If only the renewal has failed, the next one's audit may
		// make that unnecessary, which spares members that are recovering.
		rc.synced, rc.resyncAt = rc.synced && rc.lease.isDue(began), began
		rc.retryAt = now().Add(pause)
		return rc.retryAt, false
	}
	if rc.failures > 0 {
		rc.logger.Info("registration works again", "failures", rc.failures)
	}
	rc.failures, rc.lastErr, rc.hostAgent.settled = 0, nil, true
	next = minTime(rc.resyncAt, rc.lease.renewAt)
	if !rc.healthDue.IsZero() {
		next = minTime(rc.healthDue, next)
	}
	for _, r := range rc.typos.records {
		next = minTime(r.rereadAt, next)
	}
	rejections := rc.instances.rejections()
	for _, r := range rejections {
		next = minTime(now().Add(max(r.retryAt.Sub(now()), minBackoff)), next)
	}
	if rc.lease.draining && len(rc.lease.stranded) > 0 {
		return minTime(next, now().Add(strandedPoll)), false
	}
	return next, len(rejections) == 0 || len(rc.misleading(desired())) == 0
}

// stepWithoutServices is step for a host that has neither services nor a lease with keys. Such a
// host needs no lease, unless keepLease is set.
func (rc *reconciler) stepWithoutServices(ctx context.Context, now func() time.Time) (next time.Time) {
	rc.lastErr = nil
	for _, s := range rc.instances {
		s.stored, s.rejection = nil, nil
	}
	rc.lease.retrySave()
	if rc.lease.spare {
		return rc.holdSpare(ctx, now)
	}
	rc.failures = 0
	return now().Add(resyncEvery)
}

// isOwn reports whether this process, or an earlier registrar of this node, wrote a record.
func (rc *reconciler) isOwn(in *registry.Instance) bool {
	return in.Owner == rc.lease.owner && in.Epoch <= rc.lease.epoch
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// maxRestarts limits how often one call of runPass starts over.
const maxRestarts = 3

// runPass does the renewals, reads and writes that are due. It starts over if the lease changes.
func (rc *reconciler) runPass(
	ctx context.Context, desired func() map[registry.Ref]desiredRecord, now func() time.Time,
) (err error) {
	if err := rc.findHostAgent(ctx); err != nil {
		return err
	}
	if rc.lease.file.unverified != nil {
		if err := rc.reclaim(ctx, desired()); err != nil {
			return err
		}
	}
	for range 1 + maxRestarts {
		rc.leaseChecked = false
		// With a short lease, a slow member may never let the reconciler read its records again.
		reported := false
		report := func() {
			if rc.synced || !reported {
				rc.reportHealth(ctx, desired, now)
			}
			reported = true
		}
		if err = rc.ensureLease(ctx, now, report); err == nil {
			err = rc.reconcile(ctx, desired, now)
		}
		if err == nil && (rc.lease.hasOldTTL() || rc.lease.hasOldKey()) && rc.replaceLease(ctx, desired(), now) == nil {
			err = rc.reconcile(ctx, desired, now)
		}
		if err == nil {
			return nil
		}

		switch event := rc.lease.dropIfUnusable(err); {
		case event.change != leaseUnchanged:
			rc.handle(event)
		case errors.Is(err, errLeaseDenied):
			rc.logger.Warn("registering under a new lease", "reason", err)
			if err := rc.replaceLease(ctx, desired(), now); err != nil {
				return err
			}
		case errors.Is(err, registry.ErrNotHeld), errors.Is(err, errCopyAppeared):
			rc.synced = false
		default:
			return err
		}
	}
	return err
}
