package registrar

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"sync/atomic"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/registry"
)

// Copies of a service on one host have the same default ID, NODE-NAME. With Options.AppendPorts, all
// but the first move to NODE-NAME-PORT. Definitions and checks keep the default name, so that a move
// loses no result or report. The reconciler sees only the stored names.
//
// A copy gets its ID back while that ID has a record or an override, such as a drain. Seeing
// overrides and suspects needs read permission on /muster/v1/. A copy that restarts on the same
// port takes over its predecessor's instance. On another port, it does so if it has the same lease
// file, or once the predecessor is suspect or has missed a renewal.

// errCopyAppeared means that a transaction found another copy under an instance's default ID.
var errCopyAppeared = errors.New("another copy of the service has just taken its default ID")

// copyNames holds the names of the instances that have moved.
type copyNames struct {
	enabled bool // Options.AppendPorts
	// moved maps default names to stored ones. Each map is immutable.
	moved atomic.Pointer[map[registry.Ref]registry.Ref]
	// claiming is set by Claim, which then receives its result from claimed.
	claiming atomic.Bool
	claimed  chan []registry.Ref
}

func (c *copyNames) all() map[registry.Ref]registry.Ref {
	if moved := c.moved.Load(); moved != nil {
		return *moved
	}
	return nil
}

// stored returns the name under which a defined instance is stored.
func (c *copyNames) stored(ref registry.Ref) registry.Ref { return cmp.Or(c.all()[ref], ref) }

// checkName returns the name of a check of a defined instance, as users see it.
func (c *copyNames) checkName(k probe.Key) string {
	k.Instance = c.stored(k.Instance)
	return k.String()
}

// target returns the name to which d may move, or the zero Ref if it has none.
func (c *copyNames) target(d definition, defs map[registry.Ref]definition) registry.Ref {
	if !c.enabled || !d.defaultID || len(d.instance.Endpoints) == 0 {
		return registry.Ref{}
	}

	ports := d.instance.Endpoints
	main := slices.MinFunc(ports, func(x, y registry.Endpoint) int { return cmp.Compare(x.Port, y.Port) })
	if i := slices.IndexFunc(ports, func(e registry.Endpoint) bool { return e.Name == "http" }); i >= 0 {
		main = ports[i]
	}
	ref := d.instance.Ref()
	ref.ID = registry.LocalID(ref.ID, strconv.Itoa(int(main.Port)))
	if _, taken := defs[ref]; taken {
		return registry.Ref{}
	}
	return ref
}

// rename returns the definitions and check states under their stored names. It forgets the moves of
// instances that no longer have a default ID.
func (c *copyNames) rename(
	defs map[registry.Ref]definition, states map[probe.Key]probe.State,
) (map[registry.Ref]definition, map[probe.Key]probe.State) {
	moved := maps.Clone(c.all())
	if len(moved) == 0 {
		return defs, states
	}
	maps.DeleteFunc(moved, func(from, to registry.Ref) bool {
		_, taken := defs[to]
		return taken || !defs[from].defaultID
	})
	c.moved.Store(&moved)

	defs, states = maps.Clone(defs), maps.Clone(states)
	for from, to := range moved {
		d := defs[from]
		d.instance.ID, d.defaultID = to.ID, false
		delete(defs, from)
		defs[to] = d
		for id := range d.checks {
			states[probe.Key{Instance: to, Check: id}] = states[probe.Key{Instance: from, Check: id}]
		}
	}
	return defs, states
}

// moveCopies decides the IDs of the instances that are not stored yet, and reports whether one has
// moved. It adds what it reads to records, so that the registering transaction fails if that changes.
func (rc *reconciler) moveCopies(
	ctx context.Context, desired map[registry.Ref]desiredRecord, records map[registry.Ref]registry.Record,
) (changed bool, err error) {
	for ref, w := range desired {
		if rc.instances.get(ref).stored != nil || w.copyName.ID == "" {
			continue
		}
		move, err := rc.mustMove(ctx, w, records)
		if err != nil {
			return false, err
		}
		if !move {
			continue
		}

		moved := map[registry.Ref]registry.Ref{ref: w.copyName}
		maps.Copy(moved, rc.copies.all())
		rc.copies.moved.Store(&moved)
		s := rc.instances.edit(ref)
		rc.instances.edit(w.copyName).tracker = s.tracker
		s.conflict, changed = nil, true
		rc.logger.Info("this copy of the service has its port in its ID", "instance", w.copyName.String())
	}
	return changed, nil
}

// mustMove reports whether an instance that is not stored under its default ID belongs under
// w.copyName. What the registrar may not read counts as absent.
func (rc *reconciler) mustMove(
	ctx context.Context, w desiredRecord, records map[registry.Ref]registry.Record,
) (bool, error) {
	if rc.instances.get(w.copyName).stored != nil { // adopted with the lease
		return true, nil
	}
	for _, ref := range []registry.Ref{w.instance.Ref(), w.copyName} {
		delete(records, ref)
		err := rc.lease.call(ctx, func(ctx context.Context) error {
			found, err := rc.store.Fetch(ctx, ref)
			maps.Copy(records, found)
			return err
		})
		if err != nil && !isRejection(err) {
			return false, err
		}
	}

	first, own := records[w.instance.Ref()], records[w.copyName]
	isCopy := registry.IsCopy(&first.Instance, &w.instance)
	ownLease := first.Lease == rc.lease.id || slices.Contains(rc.lease.stranded, first.Lease)
	switch {
	case first.Instance.Owner == rc.lease.owner && !isCopy, ownLease:
		return false, nil // a restart takes over
	case own.Rev != 0 && !registry.IsCopy(&own.Instance, &w.instance):
		return true, nil
	}
	if overridden, err := rc.exists(ctx, w.copyName.OverrideKey()); overridden || err != nil || !isCopy {
		return overridden, err
	}

	// Only the record of a dead predecessor may be replaced.
	if first.Lease == 0 || !rc.isOwn(&first.Instance) {
		return true, nil
	}
	suspect, err := rc.exists(ctx, registry.SuspectMark+keyspace.FormatLease(first.Lease))
	return !suspect && !rc.lease.missedRenewal(ctx, first.Lease), err
}

// A keyReader is a Store that can tell whether a key exists.
type keyReader interface {
	Exists(ctx context.Context, key string) (bool, error)
}

// exists reports whether a key exists and the registrar may read it.
func (rc *reconciler) exists(ctx context.Context, key string) (found bool, err error) {
	if reader, ok := rc.store.(keyReader); ok {
		err = rc.lease.call(ctx, func(ctx context.Context) (err error) {
			found, err = reader.Exists(ctx, key)
			return err
		})
	}
	if err != nil && isRejection(err) {
		return false, nil
	}
	return found, err
}

// Claim returns the names under which the instances are stored, for a program that has yet to be
// started. It reserves the default IDs by registering those instances as starting. If the store fails
// or ctx ends first, it returns both names that such an instance may get. Call it at most once, while
// the batch of Options.OnBatch is open.
func (r *Registrar) Claim(ctx context.Context) []registry.Ref {
	c := r.reconciler.copies
	possible := r.possibleNames(func(registry.Ref) bool { return false })
	if len(possible) == len(r.definitions()) {
		return possible
	}

	c.claiming.Store(true)
	r.wakeReconciler()
	select {
	case names := <-c.claimed:
		return names
	case <-ctx.Done():
		return possible
	}
}

// answerClaim sends Claim its result. Only the reconciler's goroutine may call it.
func (r *Registrar) answerClaim() {
	rc := r.reconciler
	if len(rc.copies.claimed) == 0 && r.starting() {
		rc.copies.claimed <- r.possibleNames(func(ref registry.Ref) bool {
			s := rc.instances.get(ref)
			return s.stored != nil || s.conflict != nil
		})
	}
}

// possibleNames returns the names that the instances may have in the store. The function keeps says
// whether an instance is known to keep its default ID.
func (r *Registrar) possibleNames(keeps func(registry.Ref) bool) (names []registry.Ref) {
	c, defs := r.reconciler.copies, r.definitions()
	for _, ref := range sortedRefs(defs) {
		name := c.stored(ref)
		names = append(names, name)
		if other := c.target(defs[ref], defs); other.ID != "" && name == ref && !keeps(ref) {
			names = append(names, other)
		}
	}
	return names
}

// reserve turns w into a record that holds its ID and gets no traffic.
func (w *desiredRecord) reserve() {
	if w.instance.State != registry.StateStarting {
		w.instance.State, w.instance.FollowsDrain, w.instance.AgentDrained = registry.StateStarting, false, false
		w.health = &registry.Health{Status: registry.StatusCritical, Reason: "waiting for the program to start"}
	}
	w.failed = false // the program has not run yet
}
