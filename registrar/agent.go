package registrar

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// An agent holds the lease and applies plans to the store. Except for its atomic fields, it is used
// only by the goroutine of Registrar.run.
type agent struct {
	store  Store
	file   *leaseFile
	logger *slog.Logger
	random func() float64
	ttl    time.Duration
	owner  string
	epoch  uint64
	// awaits reports whether the registrar is still waiting for the named source of services to
	// make its first call to Set.
	awaits func(source string) bool
	// nodeAddr returns this host's address.
	nodeAddr func() (string, error)

	name      string // the configured node name
	hostAgent hostAgent

	copies *copyNames // safe for concurrent use

	// stranded lists old leases that the agent has replaced but could not revoke. Their instances
	// may still get traffic, so a drain waits for those leases to end.
	stranded []int64
	// removedEarlier is set once a drain has removed a leftover record. Such a record was written
	// by an earlier registrar of this node, under another lease.
	removedEarlier atomic.Bool

	history   historyid.ID // the cluster's history ID when the lease was granted
	inherited bool         // the lease comes from the lease file
	// key, if set, names the enrolled host's current key. leaseKey is its result from when the lease
	// was granted or adopted.
	key      func() string
	leaseKey string
	rebooted bool // the lease was reclaimed after a reboot
	// Set once this pass has hit a permission error and rechecked the lease.
	leaseChecked bool
	former       formerLease
	// shared is the ID of a lease that the agent stopped using, because a clone of this host also
	// uses that lease. It is reset to 0 once the lease has ended.
	shared   int64
	draining bool  // whether the lease file records a drain
	stopped  bool  // the registrar has stopped, and leaves its lease behind
	saveErr  error // result of the last write of the lease file
	rejected map[registry.Ref]*rejection
	lapses   map[registry.Ref]time.Time   // see noteLapses
	crashes  map[registry.Ref]crashReport // see noteCrashes

	keepLease bool // hold a lease even without services; see host.go
	spare     bool // the lease, if there is one, has never had keys
	renewals  int  // counts grants and renewals

	lease      int64
	grantedTTL time.Duration // the TTL that the store granted
	renewAt    time.Time
	renewal    *renewal // the renewal whose result has not been applied, or nil
	stored     map[registry.Ref]storedRecord
	// synced is set while the field "stored" matches the store. If it is false, the next pass
	// rereads all records.
	synced   bool
	resyncAt time.Time
	// audit is the result of the last renewal. readRev is a revision from before the last reread.
	audit   pulse.Audit
	readRev int64
	// conflicts maps each instance that another registrar holds to the state that this agent tried
	// to write.
	conflicts map[registry.Ref]registry.State
	holders   map[registry.Ref]string // the owner of each record in conflicts
	logged    map[registry.Ref]string // conflicts that were already logged
	adopted   map[registry.Ref]bool
	trackers  map[registry.Ref]*healthTracker
	typos     typos
	healthDue time.Time // when a postponed write, usually of health, is due

	failures    int
	retryAt     time.Time
	lastErr     error
	lastContact atomic.Int64 // when the store last responded, in Unix nanoseconds
}

// resyncEvery is the interval between routine rereads of all records.
const resyncEvery = 60 * time.Second

// timeout returns the timeout of one store call. It is short enough that several calls fit between
// two renewals of the lease.
func (a *agent) timeout() time.Duration {
	return min(5*time.Second, max(time.Second, a.ttl/6))
}

func (a *agent) call(ctx context.Context, fn func(context.Context) error) error {
	return a.callBatch(ctx, 0, fn)
}

// callBatch is like the method call, but extends the timeout for a batch of n instances. A batch
// takes one transaction per 50 instances.
func (a *agent) callBatch(ctx context.Context, n int, fn func(context.Context) error) error {
	bounded, cancel := a.withTimeout(ctx, a.timeout()+time.Duration(n/50)*100*time.Millisecond)
	defer cancel()
	if a.historyChanged() {
		return errNewHistory
	}
	return a.noteResult(a.renewDuring(ctx, func() error { return fn(bounded) }))
}

// minPatientTTL is the shortest lease that leaves time to wait for a member. One that is cut off from
// the others takes several seconds to say so.
const minPatientTTL = 20 * time.Second

// withTimeout returns the context for a store call. The SDK's client waits longer for a slow member, if
// the lease allows that.
func (a *agent) withTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx = clientinfo.Background(ctx, timeout)
	if a.ttl >= minPatientTTL {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, timeout)
}

// noteResult records the result of a store call, and returns the error for its caller.
func (a *agent) noteResult(err error) error {
	if err == nil || isRejection(err) {
		a.lastContact.Store(time.Now().UnixNano())
	}
	if a.historyChanged() {
		return errNewHistory
	}
	return err
}

const (
	minBackoff = 200 * time.Millisecond
	maxBackoff = 10 * time.Second
)

// backoff returns the jittered delay after a number of consecutive failures.
func (a *agent) backoff(failures int) time.Duration {
	b := retry.Jittered(minBackoff, min(maxBackoff, a.ttl/3))
	b.Rand = a.random
	return b.Delay(failures - 1)
}

// step does the work that is due, and returns the time at which it should be called again. The
// second result is true if the stored records are current enough that clients will not be directed
// to the wrong instances. step reads the desired state only after it has confirmed the lease. After
// a failure, step does nothing until the backoff has passed.
func (a *agent) step(
	ctx context.Context, desired func() map[registry.Ref]desiredRecord, now func() time.Time,
) (next time.Time, done bool) {
	if a.file.unverified != nil && len(desired()) == 0 {
		_ = a.reclaim(ctx, nil) // on failure, the next call of step tries again
	}
	if a.lease == 0 || a.spare {
		wanted := len(desired()) > 0
		a.updateSpare(wanted)
		if !wanted {
			return a.stepWithoutServices(ctx, now), true
		}
	}
	began := now()
	if a.retryAt.After(began) {
		return a.retryAt, false
	}
	err := a.runPass(ctx, desired, now)
	if ctx.Err() != nil {
		a.synced = a.synced && err == nil // a canceled write may have been applied
		return now(), false
	}
	if err != nil {
		a.failures++
		if a.failures == 1 || err.Error() != errorText(a.lastErr) {
			a.logger.Warn("registration failed; retrying", "error", err, "failures", a.failures)
		}
		a.lastErr = err
		// Reread everything after reconnecting. If only the renewal has failed, the next one's audit may
		// make that unnecessary, which spares members that are recovering.
		a.synced, a.resyncAt = a.synced && !a.renewAt.After(began), began
		a.retryAt = now().Add(a.backoff(a.failures))
		return a.retryAt, false
	}
	if a.failures > 0 {
		a.logger.Info("registration works again", "failures", a.failures)
	}
	a.failures, a.lastErr, a.hostAgent.settled = 0, nil, true
	next = minTime(a.resyncAt, a.renewAt)
	if !a.healthDue.IsZero() {
		next = minTime(a.healthDue, next)
	}
	for _, r := range a.typos.records {
		next = minTime(r.rereadAt, next)
	}
	for _, r := range a.rejected {
		next = minTime(now().Add(max(r.retryAt.Sub(now()), minBackoff)), next)
	}
	if a.draining && len(a.stranded) > 0 {
		return minTime(next, now().Add(strandedPoll)), false
	}
	return next, len(a.rejected) == 0 || len(a.misleading(desired())) == 0
}

// stepWithoutServices is step for a host that has neither services nor a lease with keys. Such a
// host needs no lease, unless keepLease is set.
func (a *agent) stepWithoutServices(ctx context.Context, now func() time.Time) (next time.Time) {
	a.lastErr = nil
	clear(a.stored)
	clear(a.rejected)
	if a.saveErr != nil {
		a.save()
	}
	if a.spare {
		return a.holdSpare(ctx, now)
	}
	a.failures = 0
	return now().Add(resyncEvery)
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
func (a *agent) runPass(
	ctx context.Context, desired func() map[registry.Ref]desiredRecord, now func() time.Time,
) (err error) {
	if err := a.findHostAgent(ctx); err != nil {
		return err
	}
	if a.file.unverified != nil {
		if err := a.reclaim(ctx, desired()); err != nil {
			return err
		}
	}
	for range 1 + maxRestarts {
		a.leaseChecked = false
		// With a short lease, a slow member may never let the agent read its records again.
		reported := false
		report := func() {
			if a.synced || !reported {
				a.reportHealth(ctx, desired, now)
			}
			reported = true
		}
		if err = a.ensureLease(ctx, now, report); err == nil {
			err = a.reconcile(ctx, desired, now)
		}
		if err == nil && (a.hasOldTTL() || a.hasOldKey()) && a.replaceLease(ctx, desired(), now) == nil {
			err = a.reconcile(ctx, desired, now)
		}
		switch {
		case err == nil:
			return nil
		case errors.Is(err, errNewHistory):
			a.logger.Warn("registering under a new lease", "reason", err)
			a.former, a.stranded = formerLease{id: a.lease, refs: sortedRefs(a.stored)}, nil
			a.dropLease()
		case errors.Is(err, errLeaseShared):
			a.logger.Error("registering under a new lease", "reason", sharedProblem(a.owner))
			a.shared = a.lease
			a.dropLease()
		case errors.Is(err, errLeaseDenied):
			a.logger.Warn("registering under a new lease", "reason", err)
			if err := a.replaceLease(ctx, desired(), now); err != nil {
				return err
			}
		case errors.Is(err, sdk.ErrLeaseNotFound):
			a.logger.Warn("lease is gone; registering again", "lease", keyspace.FormatLease(a.lease))
			a.dropLease()
		case errors.Is(err, registry.ErrNotHeld), errors.Is(err, errCopyAppeared):
			a.synced = false
		default:
			return err
		}
	}
	return err
}
