package registrar

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"strings"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/protocol/pulse"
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
	saveErr  error // result of the last write of the lease file
	rejected map[discovery.Ref]*rejection
	lapses   map[discovery.Ref]time.Time // see noteLapses

	keepLease bool // hold a lease even without services; see host.go
	spare     bool // the lease, if there is one, has never had keys
	renewals  int  // counts grants and renewals

	lease      int64
	grantedTTL time.Duration // the TTL that the store granted
	renewAt    time.Time
	stored     map[discovery.Ref]storedRecord
	// synced is set while the field "stored" matches the store. If it is false, the next pass
	// rereads all records.
	synced   bool
	resyncAt time.Time
	// audit is the result of the last renewal. readRev is a revision from before the last reread.
	audit   pulse.Audit
	readRev int64
	// conflicts maps each instance that another registrar holds to the state that this agent tried
	// to write.
	conflicts map[discovery.Ref]discovery.State
	holders   map[discovery.Ref]string // the owner of each record in conflicts
	logged    map[discovery.Ref]string // conflicts that were already logged
	adopted   map[discovery.Ref]bool
	trackers  map[discovery.Ref]*healthTracker
	healthDue time.Time // earliest time at which the rate limit allows another health write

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
	ctx, cancel := context.WithTimeout(ctx, a.timeout()+time.Duration(n/50)*100*time.Millisecond)
	defer cancel()
	if a.historyChanged() {
		return errNewHistory
	}
	err := fn(ctx)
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
func (a *agent) step(ctx context.Context, desired func() map[discovery.Ref]desiredRecord, now func() time.Time) (next time.Time, done bool) {
	if a.file.unverified != nil && len(desired()) == 0 {
		_ = a.reclaim(ctx, nil) // on failure, the next call of step tries again
	}
	if a.lease == 0 || a.spare {
		wanted := len(desired()) > 0
		if a.updateSpare(wanted); !wanted {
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
	a.failures, a.lastErr = 0, nil
	next = minTime(a.resyncAt, a.renewAt)
	if !a.healthDue.IsZero() {
		next = minTime(a.healthDue, next)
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
func (a *agent) runPass(ctx context.Context, desired func() map[discovery.Ref]desiredRecord, now func() time.Time) (err error) {
	if a.file.unverified != nil {
		if err := a.reclaim(ctx, desired()); err != nil {
			return err
		}
	}
	for range 1 + maxRestarts {
		a.leaseChecked = false
		if err = a.ensureLease(ctx, now); err == nil {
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
			a.logger.Warn("lease is gone; registering again", "lease", a.lease)
			a.dropLease()
		case errors.Is(err, discovery.ErrNotHeld):
			a.synced = false
		default:
			return err
		}
	}
	return err
}

// reconcile makes the store match the desired state. If the store rejects one instance, the others
// are not delayed.
func (a *agent) reconcile(ctx context.Context, getDesired func() map[discovery.Ref]desiredRecord, now func() time.Time) error {
	desired, records := getDesired(), map[discovery.Ref]discovery.Record{}
	reread := !a.synced || !now().Before(a.resyncAt)
	if reread {
		var err error
		if records, err = a.read(ctx, desired, now); err != nil {
			return err
		}
		desired = getDesired() // recompute, because a.read may have adopted stored instances
		a.resyncAt = now().Add(time.Duration(float64(resyncEvery) * (0.9 + 0.2*a.random())))
	}
	p := diff(desired, a.stored, a.conflicts, now())
	a.healthDue = p.healthDue
	a.forgetRejections(p)
	if err := a.write(ctx, desired, p.deregister, now, func(refs []discovery.Ref) error { return a.deregisterWithCause(ctx, refs, now()) }); err != nil {
		return err
	}
	if err := a.write(ctx, desired, p.health, now, func(refs []discovery.Ref) error { return a.setHealth(ctx, desired, refs, now) }); err != nil {
		return err
	}
	if err := a.write(ctx, desired, p.register, now, func(refs []discovery.Ref) error { return a.register(ctx, desired, refs, records) }); err != nil {
		return err
	}
	removed, err := a.removeEarlier(ctx, desired)
	if err == nil {
		err = a.write(ctx, desired, removed, now, func(refs []discovery.Ref) error { return a.register(ctx, desired, refs, nil) })
	}
	if err != nil {
		return err
	}
	if again := now().Add(a.grantedTTL / 10); len(a.conflicts) > 0 && again.Before(a.resyncAt) {
		a.resyncAt = again // recheck soon: the other registrar may exit at any time
	}
	if err := a.withdraw(ctx, desired, now); err != nil {
		return err
	}
	a.retireFormer(ctx, desired)
	if reread || a.draining {
		a.revokeStranded(ctx)
	}
	return nil
}

func (a *agent) deregister(ctx context.Context, refs []discovery.Ref) error {
	if err := a.remove(ctx, refs); err != nil {
		return err
	}
	for _, ref := range refs {
		delete(a.logged, ref)
		delete(a.rejected, ref)
		a.logger.Info("deregistered", "instance", ref.String())
	}
	return nil
}

// remove deletes the keys of instances. The transaction has no put, so a full store accepts it.
func (a *agent) remove(ctx context.Context, refs []discovery.Ref) error {
	if err := a.callBatch(ctx, len(refs), func(ctx context.Context) error { return a.store.Deregister(ctx, a.lease, refs...) }); err != nil {
		return err
	}
	for _, ref := range refs {
		delete(a.stored, ref)
		delete(a.adopted, ref)
	}
	return nil
}

// read fetches the records of the desired instances, and of any other instances attached to the
// lease.
func (a *agent) read(ctx context.Context, desired map[discovery.Ref]desiredRecord, now func() time.Time) (map[discovery.Ref]discovery.Record, error) {
	keys, err := a.leaseKeys(ctx)
	if err != nil {
		return nil, err
	}
	if a.shared != 0 {
		if _, err := a.keysOf(ctx, a.shared); errors.Is(err, sdk.ErrLeaseNotFound) {
			a.shared = 0
		}
	}
	refs := make(map[discovery.Ref]bool, len(desired))
	for ref := range desired {
		if a.rejected[ref] == nil {
			refs[ref] = true
		}
	}
	for _, ref := range refsOf(keys) {
		refs[ref] = true
	}
	records := map[discovery.Ref]discovery.Record{}
	if err := a.isolate(ctx, sortedRefs(refs), now, func(refs []discovery.Ref) error {
		return a.callBatch(ctx, len(refs), func(ctx context.Context) error {
			some, err := a.store.Fetch(ctx, refs...)
			maps.Copy(records, some)
			return err
		})
	}, func(discovery.Ref, error) {}); err != nil {
		// This error is not about a single instance. If the store rejects the read of one instance,
		// the empty callback above ignores that, and the later write of the instance reports the
		// cause.
		return nil, err
	}
	for _, rec := range records {
		if rec.Lease == a.lease && rec.Instance.Owner == a.owner && rec.Instance.Epoch > a.epoch {
			return nil, errLeaseShared
		}
	}
	stored := make(map[discovery.Ref]storedRecord, len(records))
	for ref, rec := range records {
		h, ok := fromRecord(rec, a.lease)
		if _, isDesired := desired[ref]; !ok && !isDesired && rec.HealthLease == a.lease {
			// Only the health key is left. Record it, so that it gets removed.
			stored[ref] = storedRecord{}
		}
		if !ok {
			continue
		}
		if old, ok := a.stored[ref]; ok {
			h.wrote = old.wrote
		} else if h.state != discovery.StateStarting && (a.trackers[ref] == nil || !a.trackers[ref].passedOnce) {
			a.adopted[ref] = true
		}
		stored[ref] = h
	}
	// An instance adopted from an earlier process waits for its first check results before its
	// record is rewritten. Stop waiting if that record is no longer in the store.
	maps.DeleteFunc(a.adopted, func(ref discovery.Ref, _ bool) bool { _, ok := stored[ref]; return !ok })
	a.stored, a.synced, a.conflicts = stored, true, map[discovery.Ref]discovery.State{}
	a.readRev = a.audit.Revision
	clear(a.holders)
	return records, nil
}

func (a *agent) register(
	ctx context.Context, desired map[discovery.Ref]desiredRecord, refs []discovery.Ref, records map[discovery.Ref]discovery.Record,
) error {
	regs := make([]discovery.Registration, 0, len(refs))
	takenOver := map[discovery.Ref]bool{} // instances that an earlier registrar of this node held
	for _, ref := range refs {
		reg := discovery.Registration{Instance: desired[ref].instance, Health: desired[ref].health}
		if rec, ok := records[ref]; ok {
			reg.Prev = &rec
			replaced := a.former.revoke && rec.Lease == a.former.id
			takenOver[ref] = rec.Lease != 0 && rec.Lease != a.lease && !replaced && rec.Instance.Owner == a.owner
		} else if rev := a.stored[ref].rev; rev != 0 {
			// Without the revision, a first transaction would fail only to learn it.
			reg.Prev = &discovery.Record{Ref: ref, Rev: rev, Lease: a.lease}
		}
		takenOver[ref] = takenOver[ref] || a.conflicts[ref] == discovery.StateStarting
		delete(a.conflicts, ref)
		regs = append(regs, reg)
	}
	var rev int64
	err := a.callBatch(ctx, len(regs), func(ctx context.Context) (err error) {
		rev, err = register(ctx, a.store, a.lease, regs)
		return err
	})
	conflicts, rest := discovery.Conflicts(err)
	a.noteConflicts(conflicts, desired)
	if rest != nil {
		if len(refs) == 1 && len(conflicts) == 0 {
			a.noteStatusStored(refs[0], desired[refs[0]], rest)
		}
		return rest
	}
	taken := 0
	for n, ref := range refs {
		delete(a.rejected, ref)
		offered, conflict := a.conflicts[ref]
		if t := a.trackers[ref]; t != nil {
			t.displacing = conflict && offered == discovery.StateStarting
		}
		if conflict {
			continue
		}
		w := desired[ref]
		old, again := a.stored[ref]
		a.stored[ref] = storedRecord{
			encoded: string(w.instance.EncodeKnown()), state: w.instance.State, source: w.instance.Source, epoch: w.instance.Epoch,
			start: w.instance.StartUnixMS, health: w.health, rev: plainRev(regs[n].Prev, rev),
		}
		delete(a.logged, ref)
		if takenOver[ref] {
			taken++
		}
		switch {
		case w.instance.State == discovery.StateStarting:
			a.logger.Info("registered an instance; it does not receive traffic yet", "instance", ref.String(), "at", endpoints(&w.instance), "reason", w.health.Reason)
		case !again || old.state == discovery.StateStarting:
			a.logger.Info("registered", "instance", ref.String(), "at", endpoints(&w.instance))
		}
	}
	if taken > 0 {
		a.logger.Warn("took over instances from another registrar with the same node name; if it is still running, stop one of the two registrars or give them different node names",
			"node", a.owner, "instances", taken)
	}
	return nil
}

func endpoints(in *discovery.Instance) string {
	all := make([]string, 0, len(in.Endpoints))
	for k := range in.Endpoints {
		all = append(all, in.Endpoints[k].String())
	}
	return strings.Join(all, " ")
}

// noteConflicts records the instances that another registrar holds, and logs each conflict once.
func (a *agent) noteConflicts(conflicts []*discovery.ConflictError, desired map[discovery.Ref]desiredRecord) {
	superseded := 0
	for _, c := range conflicts {
		a.conflicts[c.Ref], a.holders[c.Ref] = desired[c.Ref].instance.State, c.Owner
		delete(a.stored, c.Ref)
		if a.logged[c.Ref] == c.Error() {
			continue
		}
		a.logged[c.Ref] = c.Error()
		switch {
		case c.Superseded:
			superseded++
		case c.Serving:
			a.logger.Info("instance does not receive traffic yet", "reason", c)
		default:
			a.logger.Error("cannot register an instance", "error", c)
		}
	}
	if superseded > 0 {
		a.logger.Warn("two registrars use this node name, and the newer registrar has taken over the instances: stop one of the two or give them different node names",
			"node", a.owner, "instances", superseded)
	}
}

func (a *agent) setHealth(ctx context.Context, desired map[discovery.Ref]desiredRecord, refs []discovery.Ref, now func() time.Time) error {
	health := make(map[discovery.Ref]discovery.Health, len(refs))
	for _, ref := range refs {
		health[ref] = *desired[ref].health
	}
	if err := a.callBatch(ctx, len(refs), func(ctx context.Context) error { return a.store.SetHealth(ctx, a.lease, health) }); err != nil {
		return err
	}
	for _, ref := range refs {
		h := a.stored[ref]
		h.health, h.wrote = desired[ref].health, now()
		a.stored[ref] = h
		delete(a.rejected, ref)
		if h.state == discovery.StateStarting {
			a.logger.Warn("instance does not receive traffic yet", "instance", ref.String(), "reason", h.health.Reason)
		}
	}
	return nil
}
