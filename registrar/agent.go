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
	"github.com/musterhq/muster/internal/historyid"
	"github.com/musterhq/muster/sdk"
)

// agent holds the lease and carries out plans. All of it belongs to one goroutine.
type agent struct {
	store  Store
	file   *leaseFile
	logger *slog.Logger
	random func() float64
	ttl    time.Duration
	owner  string
	epoch  uint64
	awaits func(source string) bool // reports whether a source may still call Set for the first time
	// nodeAddr returns this host's address.
	nodeAddr func() (string, error)

	// stranded lists the replaced leases that could not be revoked. Their instances may still get
	// traffic, so a drain waits for them to end.
	stranded       []int64
	removedEarlier atomic.Bool // a drain has removed a record of another lease

	history      historyid.ID // in which the lease was granted
	inherited    bool         // the lease comes from the lease file
	rebooted     bool         // the lease was reclaimed after a reboot
	leaseChecked bool         // the lease was renewed in this pass after a denial
	former       formerLease
	shared       int64 // a lease that was left to a clone, for as long as it lives
	draining     bool  // as in the lease file
	saveErr      error // the last attempt to write the lease file
	rejected     map[discovery.Ref]*rejection

	lease   int64
	granted time.Duration // what the store made of ttl
	renewAt time.Time
	stored  map[discovery.Ref]held
	known   bool // stored is what the store says; otherwise everything is read anew first
	resync  time.Time
	refused map[discovery.Ref]discovery.State // in another registrar's hands, by the state they were offered in
	told    map[discovery.Ref]string          // the refusals that the log has
	adopted map[discovery.Ref]bool
	tallies map[discovery.Ref]*tally
	later   time.Time // when held-back health may be written

	failures int
	retryAt  time.Time
	lastErr  error
	heard    atomic.Int64 // when the store last answered, in nanoseconds since 1970
}

// resyncEvery is how often everything is read anew although nothing seems wrong.
const resyncEvery = 60 * time.Second

// timeout bounds one call, so that several fit between two renewals.
func (a *agent) timeout() time.Duration {
	return min(5*time.Second, max(time.Second, a.ttl/6))
}

func (a *agent) call(ctx context.Context, fn func(context.Context) error) error {
	return a.bulk(ctx, 0, fn)
}

// bulk is call for something that takes a transaction for every fifty instances.
func (a *agent) bulk(ctx context.Context, n int, fn func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, a.timeout()+time.Duration(n/50)*100*time.Millisecond)
	defer cancel()
	if a.historyChanged() {
		return errNewHistory
	}
	err := fn(ctx)
	if err == nil || isRejection(err) {
		a.heard.Store(time.Now().UnixNano())
	}
	if a.historyChanged() {
		return errNewHistory
	}
	return err
}

// backoff returns the time to wait after a number of consecutive failures.
func (a *agent) backoff(failures int) time.Duration {
	return backoff(failures, min(maxBackoff, a.ttl/3), a.random())
}

// step does what is due and returns when it wants to be called again; wishes is asked for what should be stored, after
// the lease is certain. A failure is remembered, and nothing is tried before the backoff has passed.
func (a *agent) step(ctx context.Context, wishes func() map[discovery.Ref]wish, now func() time.Time) (next time.Time, done bool) {
	if a.file.doubtful != nil && len(wishes()) == 0 {
		_ = a.reclaim(ctx, nil) // the next step tries again
	}
	if a.lease == 0 && len(wishes()) == 0 { // a host that only resolves needs no lease
		a.failures, a.lastErr = 0, nil
		clear(a.stored)
		clear(a.rejected)
		if a.saveErr != nil {
			a.save()
		}
		return now().Add(resyncEvery), true
	}
	if t := now(); a.retryAt.After(t) {
		return a.retryAt, false
	}
	err := a.work(ctx, wishes, now)
	if ctx.Err() != nil {
		return now(), false
	}
	if err != nil {
		a.failures++
		if a.failures == 1 || err.Error() != errorText(a.lastErr) {
			a.logger.Warn("registration failed; trying again", "error", err, "failures", a.failures)
		}
		a.lastErr = err
		a.known = false // at the reconnect everything is read anew
		a.retryAt = now().Add(a.backoff(a.failures))
		return a.retryAt, false
	}
	if a.failures > 0 {
		a.logger.Info("registration works again", "failures", a.failures)
	}
	a.failures, a.lastErr = 0, nil
	next = a.renewAt
	if a.resync.Before(next) {
		next = a.resync
	}
	if !a.later.IsZero() && a.later.Before(next) {
		next = a.later
	}
	for _, r := range a.rejected {
		if at := now().Add(max(r.retryAt.Sub(now()), minBackoff)); at.Before(next) {
			next = at
		}
	}
	if a.draining && len(a.stranded) > 0 {
		return minTime(next, now().Add(strandedPoll)), false
	}
	return next, len(a.rejected) == 0 || len(a.misleading(wishes())) == 0
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// maxRestarts bounds how often one call of work starts over.
const maxRestarts = 3

// work renews, reads and writes as is due. It starts over if the lease is lost or has to be replaced.
func (a *agent) work(ctx context.Context, wishes func() map[discovery.Ref]wish, now func() time.Time) (err error) {
	if a.file.doubtful != nil {
		if err := a.reclaim(ctx, wishes()); err != nil {
			return err
		}
	}
	for range 1 + maxRestarts {
		a.leaseChecked = false
		if err = a.hold(ctx, now); err == nil {
			err = a.reconcile(ctx, wishes, now)
		}
		if err == nil && a.hasOldTTL() && a.replaceLease(ctx, wishes(), now) == nil {
			err = a.reconcile(ctx, wishes, now)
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
			if err := a.replaceLease(ctx, wishes(), now); err != nil {
				return err
			}
		case errors.Is(err, sdk.ErrLeaseNotFound):
			a.logger.Warn("lease is gone; registering anew", "lease", a.lease)
			a.dropLease()
		case errors.Is(err, discovery.ErrNotHeld):
			a.known = false
		default:
			return err
		}
	}
	return err
}

// reconcile makes the store match the wishes. An instance that the store rejects delays no other.
func (a *agent) reconcile(ctx context.Context, wish func() map[discovery.Ref]wish, now func() time.Time) error {
	wishes, records := wish(), map[discovery.Ref]discovery.Record{}
	reread := !a.known || !now().Before(a.resync)
	if reread {
		var err error
		if records, err = a.read(ctx, wishes, now); err != nil {
			return err
		}
		wishes = wish() // what is found registered isn't only starting
		a.resync = now().Add(time.Duration(float64(resyncEvery) * (0.9 + 0.2*a.random())))
	}
	p := diff(wishes, a.stored, a.refused, now())
	a.later = p.later
	a.forgetRejections(p)
	if err := a.write(ctx, wishes, p.deregister, now, func(refs []discovery.Ref) error { return a.deregister(ctx, refs) }); err != nil {
		return err
	}
	if err := a.write(ctx, wishes, p.health, now, func(refs []discovery.Ref) error { return a.setHealth(ctx, wishes, refs, now) }); err != nil {
		return err
	}
	if err := a.write(ctx, wishes, p.register, now, func(refs []discovery.Ref) error { return a.register(ctx, wishes, refs, records) }); err != nil {
		return err
	}
	removed, err := a.removeEarlier(ctx, wishes)
	if err == nil {
		err = a.write(ctx, wishes, removed, now, func(refs []discovery.Ref) error { return a.register(ctx, wishes, refs, nil) })
	}
	if err != nil {
		return err
	}
	if again := now().Add(a.granted / 10); len(a.refused) > 0 && again.Before(a.resync) {
		a.resync = again // the other registrar may leave at any time
	}
	if err := a.withdraw(ctx, wishes, now); err != nil {
		return err
	}
	a.retireFormer(ctx, wishes)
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
		delete(a.told, ref)
		delete(a.rejected, ref)
		a.logger.Info("deregistered", "instance", ref.String())
	}
	return nil
}

// remove deletes the keys of instances. The transaction has no put, so a full store accepts it.
func (a *agent) remove(ctx context.Context, refs []discovery.Ref) error {
	if err := a.bulk(ctx, len(refs), func(ctx context.Context) error { return a.store.Deregister(ctx, a.lease, refs...) }); err != nil {
		return err
	}
	for _, ref := range refs {
		delete(a.stored, ref)
		delete(a.adopted, ref)
	}
	return nil
}

// read fetches the records of all wished instances and of whatever else the lease holds.
func (a *agent) read(ctx context.Context, wishes map[discovery.Ref]wish, now func() time.Time) (map[discovery.Ref]discovery.Record, error) {
	keys, err := a.leaseKeys(ctx)
	if err != nil {
		return nil, err
	}
	if a.shared != 0 {
		if _, err := a.keysOf(ctx, a.shared); errors.Is(err, sdk.ErrLeaseNotFound) {
			a.shared = 0
		}
	}
	refs := make(map[discovery.Ref]bool, len(wishes))
	for ref := range wishes {
		if a.rejected[ref] == nil {
			refs[ref] = true
		}
	}
	for _, ref := range refsOf(keys) {
		refs[ref] = true
	}
	records := map[discovery.Ref]discovery.Record{}
	if err := a.isolate(ctx, sortedRefs(refs), now, func(refs []discovery.Ref) error {
		return a.bulk(ctx, len(refs), func(ctx context.Context) error {
			some, err := a.store.Fetch(ctx, refs...)
			maps.Copy(records, some)
			return err
		})
	}, func(discovery.Ref, error) {}); err != nil { // the write of an unreadable instance reports the cause
		return nil, err
	}
	for _, rec := range records {
		if rec.Lease == a.lease && rec.Instance.Owner == a.owner && rec.Instance.Epoch > a.epoch {
			return nil, errLeaseShared
		}
	}
	stored := make(map[discovery.Ref]held, len(records))
	for ref, rec := range records {
		h, ok := fromRecord(rec, a.lease)
		if _, wished := wishes[ref]; !ok && !wished && rec.HealthLease == a.lease {
			stored[ref] = held{} // health without an instance: to be removed
		}
		if !ok {
			continue
		}
		if old, ok := a.stored[ref]; ok {
			h.wrote = old.wrote
		} else if h.state != discovery.StateStarting && (a.tallies[ref] == nil || !a.tallies[ref].opened) {
			a.adopted[ref] = true
		}
		stored[ref] = h
	}
	// An adopted instance waits for its checks only while its record exists.
	maps.DeleteFunc(a.adopted, func(ref discovery.Ref, _ bool) bool { _, ok := stored[ref]; return !ok })
	a.stored, a.known, a.refused = stored, true, map[discovery.Ref]discovery.State{}
	return records, nil
}

func (a *agent) register(
	ctx context.Context, wishes map[discovery.Ref]wish, refs []discovery.Ref, records map[discovery.Ref]discovery.Record,
) error {
	regs := make([]discovery.Registration, 0, len(refs))
	theirs := map[discovery.Ref]bool{} // in the hands of an earlier registrar of this node
	for _, ref := range refs {
		reg := discovery.Registration{Instance: wishes[ref].instance, Health: wishes[ref].health}
		if rec, ok := records[ref]; ok {
			reg.Prev = &rec
			theirs[ref] = rec.Lease != 0 && rec.Lease != a.lease && rec.Instance.Owner == a.owner
		}
		theirs[ref] = theirs[ref] || a.refused[ref] == discovery.StateStarting
		delete(a.refused, ref)
		regs = append(regs, reg)
	}
	err := a.bulk(ctx, len(regs), func(ctx context.Context) error { return a.store.Register(ctx, a.lease, regs...) })
	conflicts, rest := discovery.Conflicts(err)
	a.refuse(conflicts, wishes)
	if rest != nil {
		if len(refs) == 1 && len(conflicts) == 0 {
			a.noteStatusStored(refs[0], wishes[refs[0]], rest)
		}
		return rest
	}
	taken := 0
	for _, ref := range refs {
		delete(a.rejected, ref)
		if _, ok := a.refused[ref]; ok {
			continue
		}
		w := wishes[ref]
		old, again := a.stored[ref]
		a.stored[ref] = held{encoded: string(w.instance.EncodeKnown()), state: w.instance.State, source: w.instance.Source, health: w.health}
		delete(a.told, ref)
		if theirs[ref] {
			taken++
		}
		switch {
		case w.instance.State == discovery.StateStarting:
			a.logger.Info("registered, not in traffic yet", "instance", ref.String(), "at", endpoints(&w.instance), "reason", w.health.Reason)
		case !again || old.state == discovery.StateStarting:
			a.logger.Info("registered", "instance", ref.String(), "at", endpoints(&w.instance))
		}
	}
	if taken > 0 {
		a.logger.Warn("took instances over from another registrar of this node; if it still runs, stop one of the two or give them different node names",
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

// refuse notes what is in another registrar's hands, and tells of it once.
func (a *agent) refuse(conflicts []*discovery.ConflictError, wishes map[discovery.Ref]wish) {
	superseded := 0
	for _, c := range conflicts {
		a.refused[c.Ref] = wishes[c.Ref].instance.State
		delete(a.stored, c.Ref)
		if a.told[c.Ref] == c.Error() {
			continue
		}
		a.told[c.Ref] = c.Error()
		switch {
		case c.Superseded:
			superseded++
		case c.Serving:
			a.logger.Info("not in traffic yet", "reason", c)
		default:
			a.logger.Error("instance can't be registered", "error", c)
		}
	}
	if superseded > 0 {
		a.logger.Warn("two registrars run for this node, and the later one has its instances: stop one of the two or give them different node names",
			"node", a.owner, "instances", superseded)
	}
}

func (a *agent) setHealth(ctx context.Context, wishes map[discovery.Ref]wish, refs []discovery.Ref, now func() time.Time) error {
	health := make(map[discovery.Ref]discovery.Health, len(refs))
	for _, ref := range refs {
		health[ref] = *wishes[ref].health
	}
	if err := a.bulk(ctx, len(refs), func(ctx context.Context) error { return a.store.SetHealth(ctx, a.lease, health) }); err != nil {
		return err
	}
	for _, ref := range refs {
		h := a.stored[ref]
		h.health, h.wrote = wishes[ref].health, now()
		a.stored[ref] = h
		delete(a.rejected, ref)
		if h.state == discovery.StateStarting {
			a.logger.Warn("not in traffic yet", "instance", ref.String(), "reason", h.health.Reason)
		}
	}
	return nil
}
