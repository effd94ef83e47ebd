package registrar

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/discovery"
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
	heard    atomic.Int64 // when the store last did as it was asked, in nanoseconds since 1970
}

// resyncEvery is how often everything is read anew although nothing seems wrong.
const resyncEvery = 60 * time.Second

// remember takes over what the lease file says. The lease is tried before another is granted.
func (a *agent) remember(m memory) {
	if id := m.id(); id != 0 {
		a.lease, a.granted = id, a.ttl
		a.save(id) // with the new epoch
	}
}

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
	err := fn(ctx)
	if err == nil {
		a.heard.Store(time.Now().UnixNano())
	}
	return err
}

// step does what is due and returns when it wants to be called again; wishes is asked for what should be stored, after
// the lease is certain. A failure is remembered, and nothing is tried before the backoff has passed.
func (a *agent) step(ctx context.Context, wishes func() map[discovery.Ref]wish, now func() time.Time) (next time.Time, done bool) {
	if a.lease == 0 && len(wishes()) == 0 { // a host that only resolves needs no lease
		a.failures, a.lastErr = 0, nil
		clear(a.stored)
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
		limit := min(maxBackoff, a.ttl/3)
		a.retryAt = now().Add(backoff(a.failures, limit, a.random()))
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
	return next, true
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// work renews, reads and writes as is due. Losing the lease on the way starts it over once: a new one is granted and
// everything put under it.
func (a *agent) work(ctx context.Context, wishes func() map[discovery.Ref]wish, now func() time.Time) error {
	for attempt := 0; ; attempt++ {
		err := a.hold(ctx, now)
		if err == nil {
			err = a.reconcile(ctx, wishes, now)
		}
		switch {
		case err == nil:
			return nil
		case errors.Is(err, sdk.ErrLeaseNotFound):
			a.logger.Warn("lease is gone; registering anew", "lease", a.lease)
			a.lease = 0
		case errors.Is(err, discovery.ErrNotHeld):
			a.known = false
		default:
			return err
		}
		if attempt == 2 {
			return err
		}
	}
}

// hold makes sure of a live lease: grants one if there is none, renews one that is due.
func (a *agent) hold(ctx context.Context, now func() time.Time) error {
	if a.lease == 0 {
		a.stored, a.known = map[discovery.Ref]held{}, false
		var l sdk.Lease
		sent := now()
		if err := a.call(ctx, func(ctx context.Context) (err error) {
			l, err = a.store.Grant(ctx, a.ttl)
			return err
		}); err != nil {
			return err
		}
		// The file first: a lease that nothing remembers must hold nothing.
		a.save(l.ID)
		a.lease, a.granted = l.ID, l.TTL
		a.renewAt = sent.Add(renewAfter(l.TTL, a.random()))
		a.logger.Info("lease granted", "lease", l.ID, "ttl", l.TTL)
		return nil
	}
	if now().Before(a.renewAt) {
		return nil
	}
	sent := now()
	if err := a.call(ctx, func(ctx context.Context) error {
		l, err := a.store.KeepAlive(ctx, a.lease)
		if err == nil && l.TTL > 0 {
			a.granted = l.TTL
		}
		return err
	}); err != nil {
		return err
	}
	a.renewAt = sent.Add(renewAfter(a.granted, a.random()))
	if !a.known {
		return nil // everything is about to be read
	}
	return a.verify(ctx)
}

// verify asks which keys the lease holds. One RPC tells of keys that someone deleted or took over.
func (a *agent) verify(ctx context.Context) error {
	var keys []string
	if err := a.call(ctx, func(ctx context.Context) (err error) {
		keys, err = a.store.Keys(ctx, a.lease)
		return err
	}); err != nil {
		return err
	}
	have := make(map[string]bool, len(keys))
	for _, k := range keys {
		have[k] = true
	}
	want := 0
	for ref, h := range a.stored {
		want++
		missing := !have[ref.InstanceKey()]
		if h.health != nil {
			want++
			missing = missing || !have[ref.HealthKey()]
		}
		if missing {
			a.logger.Warn("a registration is missing from the store; reading everything anew", "instance", ref.String())
			a.known = false
			return nil
		}
	}
	if registryKeys(keys) != want {
		a.known = false
	}
	return nil
}

func registryKeys(keys []string) (n int) {
	for _, k := range keys {
		if kind, _, err := discovery.ParseKey(k); err == nil && (kind == discovery.KindInstance || kind == discovery.KindHealth) {
			n++
		}
	}
	return n
}

// reconcile carries out the difference between what is wished and what is stored.
func (a *agent) reconcile(ctx context.Context, wish func() map[discovery.Ref]wish, now func() time.Time) error {
	wishes, records := wish(), map[discovery.Ref]discovery.Record{}
	if !a.known || !now().Before(a.resync) {
		var err error
		if records, err = a.read(ctx, wishes); err != nil {
			return err
		}
		wishes = wish() // what is found registered isn't only starting
		a.resync = now().Add(time.Duration(float64(resyncEvery) * (0.9 + 0.2*a.random())))
	}
	p := diff(wishes, a.stored, a.refused, now())
	a.later = p.later
	if len(p.deregister) > 0 {
		if err := a.bulk(ctx, len(p.deregister), func(ctx context.Context) error { return a.store.Deregister(ctx, a.lease, p.deregister...) }); err != nil {
			return err
		}
		for _, ref := range p.deregister {
			delete(a.stored, ref)
			delete(a.adopted, ref)
			delete(a.told, ref)
			a.logger.Info("deregistered", "instance", ref.String())
		}
	}
	if err := a.register(ctx, wishes, p.register, records); err != nil {
		return err
	}
	if again := now().Add(a.granted / 10); len(a.refused) > 0 && again.Before(a.resync) {
		a.resync = again // whoever has them may leave at any time, and then nobody else brings them back
	}
	return a.setHealth(ctx, wishes, p.health, now)
}

// read finds out what is stored: the records of everything wished, and whatever else the lease holds.
func (a *agent) read(ctx context.Context, wishes map[discovery.Ref]wish) (map[discovery.Ref]discovery.Record, error) {
	var keys []string
	if err := a.call(ctx, func(ctx context.Context) (err error) {
		keys, err = a.store.Keys(ctx, a.lease)
		return err
	}); err != nil {
		return nil, err
	}
	refs := make(map[discovery.Ref]bool, len(wishes))
	for ref := range wishes {
		refs[ref] = true
	}
	for _, k := range keys {
		if kind, ref, err := discovery.ParseKey(k); err == nil && (kind == discovery.KindInstance || kind == discovery.KindHealth) {
			refs[ref] = true
		}
	}
	var records map[discovery.Ref]discovery.Record
	if err := a.bulk(ctx, len(refs), func(ctx context.Context) (err error) {
		records, err = a.store.Fetch(ctx, sortedRefs(refs)...)
		return err
	}); err != nil {
		return nil, err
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
	a.stored, a.known, a.refused = stored, true, map[discovery.Ref]discovery.State{}
	return records, nil
}

func (a *agent) register(
	ctx context.Context, wishes map[discovery.Ref]wish, refs []discovery.Ref, records map[discovery.Ref]discovery.Record,
) error {
	if len(refs) == 0 {
		return nil
	}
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
		return rest
	}
	taken := 0
	for _, ref := range refs {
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
	if len(refs) == 0 {
		return nil
	}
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
		if h.state == discovery.StateStarting {
			a.logger.Warn("not in traffic yet", "instance", ref.String(), "reason", h.health.Reason)
		}
	}
	return nil
}

// leave ends the lease, and with it all registrations. What can't be done in time happens by itself when it runs out.
func (a *agent) leave(ctx context.Context) error {
	if a.lease == 0 {
		return nil
	}
	if len(a.stored) > 0 {
		// Readers can't tell a revoked lease from an expired one, but they can tell a deregistration. If it fails, the revocation follows.
		_ = a.store.Deregister(ctx, a.lease, sortedRefs(a.stored)...)
	}
	if err := a.store.Revoke(ctx, a.lease); err != nil && !errors.Is(err, sdk.ErrLeaseNotFound) {
		return err
	}
	a.save(0)
	a.lease, a.stored = 0, map[discovery.Ref]held{}
	return nil
}

// save notes the lease in the file. A file that can't be written doesn't keep the services from being registered.
func (a *agent) save(lease int64) {
	m := memory{Epoch: a.epoch, Owner: a.owner}
	if lease != 0 {
		m.Lease = hex(lease)
	}
	if err := a.file.save(m); err != nil {
		a.logger.Error("lease file can't be written; after a crash the lease won't be adopted", "error", err)
	}
}
