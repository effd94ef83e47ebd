package registrar

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// A restarted registrar takes a new lease if lease.ttl or node.name changed, the lease file was
// copied, the cluster was restored, or the host has another address after a reboot or cloning. Each
// instance moves to the new lease when its checks first pass. The old lease is revoked only if just
// the TTL changed, because otherwise it may belong to another host. A damaged lease file is renamed
// to NAME.damaged.

// Reasons to give up a lease that may still exist.
var (
	errNewHistory  = errors.New("the cluster was restored or replaced")
	errLeaseShared = errors.New("another registrar is using the same lease")
	// errLeaseDenied occurs when the user loses write permission for one of the lease's keys.
	// Renewing a lease, or attaching a key to it, requires that permission for all of its keys. An
	// enrolled agent also loses the lease that it had before it enrolled, once that lease is empty.
	errLeaseDenied = errors.New("this user no longer has write permission for the lease, or for a key attached to it")
)

// formerLease is a lease that the agent has replaced and has yet to clean up.
type formerLease struct {
	id   int64
	refs []registry.Ref // the instances known to be attached to the lease
	// revoke says whether to revoke the lease. It is false if the cluster was restored or replaced
	// after the lease was granted, because the lease ID may now belong to another client.
	revoke bool
}

// adoptLease takes over the lease named in the lease file. The agent tries to renew that lease
// before it requests a new one.
func (a *agent) adoptLease(m leaseState) {
	if id := m.id(); id != 0 {
		a.lease, a.grantedTTL, a.history, a.inherited = id, a.ttl, m.History, true
		a.spare, a.renewAt, a.leaseKey = false, time.Time{}, a.currentKey()
		for lease := range strings.FieldsSeq(m.Stranded) {
			if id := (leaseState{Lease: lease}).id(); id != 0 {
				a.stranded = append(a.stranded, id)
			}
		}
		a.save() // write this process's epoch to the lease file
	}
}

// storeHistory returns the history ID that the store's client is bound to, if it is known.
func (a *agent) storeHistory() historyid.ID {
	id, _ := historyid.Parse(a.store.History()) // an invalid ID counts as unknown
	return id
}

// historyChanged reports whether the cluster was restored or replaced after the lease was granted.
func (a *agent) historyChanged() bool { return a.lease != 0 && a.history.Conflicts(a.storeHistory()) }

// ensureLease obtains a lease if there is none, or renews the lease if a renewal is due. For
// meanwhile, see renew.
func (a *agent) ensureLease(ctx context.Context, now func() time.Time, meanwhile func()) error {
	if a.lease == 0 {
		return a.grant(ctx, now)
	}
	if now().Before(a.renewAt) {
		return nil
	}
	if err := a.renew(ctx, now, meanwhile); err != nil {
		return err
	}
	if current := a.storeHistory(); !a.history.Known() && current.Known() {
		a.history = current
		a.save()
	} else if a.saveErr != nil {
		a.save()
	}
	if !a.synced {
		return nil // there is no need to verify the keys: all records are about to be read
	}
	if a.auditMatches() {
		a.postponeResync(now())
		return nil
	}
	return a.verify(ctx)
}

// grant obtains a new, empty lease.
func (a *agent) grant(ctx context.Context, now func() time.Time) error {
	var l sdk.Lease
	sent := now()
	err := a.call(ctx, func(ctx context.Context) (err error) {
		l, err = a.store.Grant(ctx, a.ttl)
		return err
	})
	if errors.Is(err, sdk.ErrNoSpace) {
		return fmt.Errorf("no lease: %w: %s", err, noSpaceRemedy)
	}
	if err != nil {
		return err
	}
	a.lease, a.grantedTTL, a.history, a.inherited = l.ID, l.TTL, a.storeHistory(), false
	a.leaseKey, a.audit, a.readRev = a.currentKey(), pulse.Audit{}, 0
	a.stored, a.synced = map[registry.Ref]storedRecord{}, false
	if !a.spare { // otherwise the previous process's lease may still be reclaimed
		a.file.unverified = nil
	}
	a.renewAt = sent.Add(renewAfter(l.TTL, a.random()))
	a.renewals++
	a.retryRejected()
	// Save the lease ID before the first write, so that a restarted registrar finds every key.
	a.save()
	a.logger.Info("lease granted", "lease", keyspace.FormatLease(l.ID), "ttl", l.TTL)
	return nil
}

// leaseKeys returns the keys that the lease holds.
func (a *agent) leaseKeys(ctx context.Context) ([]string, error) {
	keys, err := a.keysOf(ctx, a.lease)
	if errors.Is(err, sdk.ErrPermissionDenied) {
		return nil, errLeaseDenied
	}
	return keys, err
}

func (a *agent) keysOf(ctx context.Context, lease int64) (keys []string, err error) {
	err = a.call(ctx, func(ctx context.Context) (err error) {
		keys, err = a.store.Keys(ctx, lease)
		return err
	})
	return keys, err
}

// refsOf returns the instances to which the given instance keys and health keys belong.
func refsOf(keys []string) (refs []registry.Ref) {
	for _, k := range keys {
		if kind, ref, err := registry.ParseKey(k); err == nil &&
			(kind == registry.KindInstance || kind == registry.KindHealth) {
			refs = append(refs, ref)
		}
	}
	return refs
}

// verify lists the lease's keys in one call, to detect keys that were deleted or that another
// registrar has taken over.
func (a *agent) verify(ctx context.Context) error {
	keys, err := a.leaseKeys(ctx)
	if err != nil {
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
			a.logger.Warn("a registration is missing from the store; rereading all records", "instance", ref.String())
			a.synced = false
			return nil
		}
	}
	if len(refsOf(keys)) != want {
		a.synced = false
	}
	return nil
}

// dropLease forgets the lease, so that ensureLease grants a new one.
func (a *agent) dropLease() { a.lease, a.stored = 0, map[registry.Ref]storedRecord{} }

// hasOldTTL reports whether the lease was adopted from a process with another TTL setting.
func (a *agent) hasOldTTL() bool { return a.inherited && (a.grantedTTL-a.ttl).Abs() >= time.Second }

// hasOldKey reports whether the host has enrolled again since it obtained the lease.
func (a *agent) hasOldKey() bool { return a.leaseKey != a.currentKey() }

func (a *agent) currentKey() string {
	if a.key == nil {
		return ""
	}
	return a.key()
}

// replaceLease obtains a new lease. It moves only those instances to the new lease whose desired
// state is not known yet. The method reconcile moves the others later. If the grant fails, the
// agent keeps the old lease.
func (a *agent) replaceLease(ctx context.Context, desired map[registry.Ref]desiredRecord, now func() time.Time) error {
	old, stored := a.lease, a.stored
	if err := a.grant(ctx, now); err != nil {
		return err
	}
	a.former = formerLease{id: old, refs: sortedRefs(stored), revoke: true}
	a.stranded = append(a.stranded, old)
	a.save()
	for _, ref := range a.former.refs {
		in, err := registry.DecodeInstance(ref, []byte(stored[ref].encoded))
		if err != nil || !desired[ref].pending {
			continue
		}
		err = a.call(ctx, func(ctx context.Context) error {
			_, err := a.store.Register(ctx, a.lease, registry.Registration{Instance: in, Health: stored[ref].health})
			return err
		})
		if _, err = registry.Conflicts(err); err != nil && !isRejection(err) {
			return err
		}
	}
	return nil
}

// retireFormer removes the instances that are attached to the replaced lease and are no longer
// desired. On error they are left to expire.
func (a *agent) retireFormer(ctx context.Context, desired map[registry.Ref]desiredRecord) {
	former := a.former
	a.former = (formerLease{})
	if former.id == 0 || former.id == a.lease {
		return
	}
	if former.revoke {
		// Deregister first, because a revocation alone would look like a crash.
		removed := slices.DeleteFunc(slices.Clone(former.refs), func(ref registry.Ref) bool {
			_, wanted := desired[ref]
			return wanted
		})
		if len(removed) > 0 {
			_ = a.callBatch(ctx, len(removed), func(ctx context.Context) error {
				return a.store.Deregister(ctx, removal.Deregistered, former.id, removed...)
			})
		}
	}
	if former.revoke && a.call(ctx, func(ctx context.Context) error { return a.store.Revoke(ctx, former.id) }) == nil {
		return
	}
	keys, _ := a.keysOf(ctx, former.id)
	unwanted := map[registry.Ref]bool{}
	for _, ref := range slices.Concat(former.refs, refsOf(keys)) {
		if _, wanted := desired[ref]; !wanted {
			unwanted[ref] = true
		}
	}
	_ = a.callBatch(ctx, 50*min(len(unwanted), 10), func(ctx context.Context) error {
		for ref := range unwanted {
			records, _ := a.store.Fetch(ctx, ref)
			if in := records[ref].Instance; in.Owner == a.owner && in.Epoch <= a.epoch && !a.awaits(in.Source) {
				_ = a.store.Deregister(ctx, removal.Deregistered, former.id, ref)
			}
		}
		return nil
	})
}

// leave deregisters all instances and revokes the lease. If it fails, the lease is left to expire.
func (a *agent) leave(ctx context.Context, cause removal.Cause) error {
	a.draining = false
	if a.lease == 0 || a.spare || a.historyChanged() {
		a.dropLease()
		a.save()
		return nil
	}
	defer a.save()
	refs := sortedRefs(a.stored)
	if !a.synced {
		if keys, err := a.store.Keys(ctx, a.lease); err == nil {
			refs = refsOf(slices.DeleteFunc(keys, func(key string) bool { return !strings.HasPrefix(key, linkstate.Instances) }))
		}
	}
	if len(refs) > 0 {
		// Deregister before revoking. Readers cannot distinguish a revoked lease from an expired
		// one, so a revocation alone would look like a crash.
		_ = a.store.Deregister(ctx, cause, a.lease, refs...)
	}
	if err := a.store.Revoke(ctx, a.lease); err != nil && !errors.Is(err, sdk.ErrLeaseNotFound) && !a.isRefusedAndEmpty(ctx, a.lease, err) {
		return err
	}
	a.dropLease()
	return nil
}

// save writes the lease file. A failure is reported and retried later, and does not delay
// registration.
func (a *agent) save() {
	m := leaseState{
		Version: leaseFileVersion, Epoch: a.epoch, Owner: a.name, Host: a.file.host,
		Inode: a.file.inode, Draining: a.draining,
	}
	m.Copied, m.Stopped = a.file.copied, a.stopped
	if a.lease != 0 && a.spare {
		m.Spare = hex(a.lease)
	} else if a.lease != 0 {
		m.Lease, m.History = hex(a.lease), a.history
		for _, id := range a.stranded {
			m.Stranded = strings.TrimSpace(m.Stranded + " " + hex(id))
		}
	}
	a.saveErr = a.file.save(m)
}

// renewAfter returns the time until a lease is renewed: a third of its TTL, ±10 %.
func renewAfter(ttl time.Duration, random float64) time.Duration {
	return time.Duration(float64(ttl) / 3 * (0.9 + 0.2*random))
}
