package registrar

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/sdk"
)

// A leaseHolder obtains the registrar's lease, renews it, and records it in the lease file. It
// keeps no state about instances. A method that changes the lease returns a leaseEvent, from which
// the reconciler learns what became of them.
//
// The reconciler reads the holder's fields, and changes them only through its methods. Except for
// lastContact, a leaseHolder is used only by the reconciler's goroutine.
type leaseHolder struct {
	store  Store
	file   *leaseFile
	logger *slog.Logger
	random func() float64
	ttl    time.Duration
	// key, if set, names the enrolled host's current key.
	key       func() string
	keepLease bool // hold a lease even without services; see host.go

	name  string // the configured node name
	owner string // the owner of this registrar's records; see findHostAgent
	epoch uint64

	id         int64         // 0 if there is no lease
	grantedTTL time.Duration // the TTL that the store granted
	history    historyid.ID  // the cluster's history ID when the lease was granted
	leaseKey   string        // the result of key when the lease was granted or adopted
	inherited  bool          // the lease comes from the lease file
	spare      bool          // the lease, if there is one, has never had keys

	renewAt     time.Time
	renewal     *renewal     // the renewal whose result has not been applied, or nil
	renewals    int          // counts grants and renewals
	audit       pulse.Audit  // the result of the last renewal
	lastContact atomic.Int64 // when the store last responded, in Unix nanoseconds

	// stranded lists old leases that the holder has replaced but could not revoke. Their instances
	// may still get traffic, so a drain waits for those leases to end.
	stranded []int64
	// shared is the ID of a lease that the holder stopped using, because a clone of this host also
	// uses that lease. It is reset to 0 once the lease has ended.
	shared int64

	draining bool  // whether the lease file records a drain
	stopped  bool  // the registrar has stopped, and leaves its lease behind
	saveErr  error // result of the last write of the lease file
}

// A leaseEvent says how the lease has changed. The zero value means that it has not.
type leaseEvent struct {
	change leaseChange
	// former is the previous lease, if instances may remain on it that this registrar must remove.
	former int64
}

type leaseChange uint8

const (
	leaseUnchanged leaseChange = iota
	leaseGranted               // there is a new, empty lease
	leaseAdopted               // an earlier process's lease was taken over, with its keys
	leaseLost                  // there is no lease any more
	leaseShared                // like leaseLost, but a clone of this host keeps the lease and its keys
	leaseReplaced              // like leaseGranted, but the former lease still exists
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

// grant obtains a new, empty lease.
func (h *leaseHolder) grant(ctx context.Context, now time.Time) (leaseEvent, error) {
	var l sdk.Lease
	err := h.call(ctx, func(ctx context.Context) (err error) {
		l, err = h.store.Grant(ctx, h.ttl)
		return err
	})
	if errors.Is(err, sdk.ErrNoSpace) {
		return leaseEvent{}, fmt.Errorf("no lease: %w: %s", err, noSpaceRemedy)
	}
	if err != nil {
		return leaseEvent{}, err
	}

	h.id, h.grantedTTL, h.history, h.inherited = l.ID, l.TTL, h.storeHistory(), false
	h.leaseKey, h.audit = h.currentKey(), pulse.Audit{}
	if !h.spare { // otherwise the previous process's lease may still be reclaimed
		h.file.unverified = nil
	}
	h.renewAt = now.Add(renewAfter(l.TTL, h.random()))
	h.renewals++

	// Save the lease ID before the first write, so that a restarted registrar finds every key.
	h.save()
	h.logger.Info("lease granted", "lease", keyspace.FormatLease(l.ID), "ttl", l.TTL)
	return leaseEvent{change: leaseGranted}, nil
}

// adopt takes over the lease that m names, if there is one. That lease is due for renewal at once.
func (h *leaseHolder) adopt(m leaseState) leaseEvent {
	if m.id() == 0 {
		return leaseEvent{}
	}

	h.id, h.grantedTTL, h.history, h.inherited = m.id(), h.ttl, m.History, true
	h.spare, h.renewAt, h.leaseKey = false, time.Time{}, h.currentKey()
	for lease := range strings.FieldsSeq(m.Stranded) {
		if id := (leaseState{Lease: lease}).id(); id != 0 {
			h.stranded = append(h.stranded, id)
		}
	}
	h.save() // write this process's epoch to the lease file
	return leaseEvent{change: leaseAdopted}
}

// adoptVerified takes over a lease that has proved to belong to the unverified lease file.
func (h *leaseHolder) adoptVerified(id int64) leaseEvent {
	h.logger.Info("reclaimed the previous process's lease", "lease", keyspace.FormatLease(id))
	m := h.file.unverified
	h.file.unverified = nil
	return h.adopt(leaseState{Lease: hex(id), History: m.History, Stranded: m.Stranded})
}

// replace obtains a new lease. The old one counts as stranded until it is known to have ended. If
// the grant fails, the holder keeps the old lease.
func (h *leaseHolder) replace(ctx context.Context, now time.Time) (leaseEvent, error) {
	old := h.id
	if _, err := h.grant(ctx, now); err != nil {
		return leaseEvent{}, err
	}

	h.stranded = append(h.stranded, old)
	h.save()
	return leaseEvent{change: leaseReplaced, former: old}, nil
}

// drop forgets the lease, without revoking it.
func (h *leaseHolder) drop() leaseEvent {
	h.id = 0
	return leaseEvent{change: leaseLost}
}

// dropIfUnusable drops the lease if err shows that it has ended, or is no longer this registrar's
// alone.
func (h *leaseHolder) dropIfUnusable(err error) (e leaseEvent) {
	switch {
	case errors.Is(err, errNewHistory):
		h.logger.Warn("registering under a new lease", "reason", err)
		e = leaseEvent{change: leaseLost, former: h.id}
		h.id, h.stranded = 0, nil
	case errors.Is(err, errLeaseShared):
		h.logger.Error("registering under a new lease", "reason", sharedProblem(h.owner))
		e = leaseEvent{change: leaseShared}
		h.id, h.shared = 0, h.id
	case errors.Is(err, sdk.ErrLeaseNotFound):
		h.logger.Warn("lease is gone; registering again", "lease", keyspace.FormatLease(h.id))
		e = h.drop()
	}
	return e
}

// revoke ends the lease. If it fails, the holder keeps the lease.
func (h *leaseHolder) revoke(ctx context.Context) (leaseEvent, error) {
	err := h.store.Revoke(ctx, h.id)
	if err != nil && !errors.Is(err, sdk.ErrLeaseNotFound) && !h.isRefusedAndEmpty(ctx, h.id, err) {
		return leaseEvent{}, err
	}
	return h.drop(), nil
}

// beginSpare makes the next lease a spare one, if there is no lease and keepLease is set.
func (h *leaseHolder) beginSpare() {
	if h.keepLease && h.id == 0 {
		h.spare = true
	}
}

// keepSpare grants or renews the spare lease if that is due. It may return an event with an error.
func (h *leaseHolder) keepSpare(ctx context.Context, now func() time.Time) (e leaseEvent, err error) {
	if h.id != 0 && h.isDue(now()) {
		err = h.renew(ctx, now())
	}
	if errors.Is(err, sdk.ErrLeaseNotFound) || errors.Is(err, errNewHistory) || errors.Is(err, errLeaseDenied) {
		e = h.drop()
	}
	if h.id != 0 {
		return e, err
	}

	granted, err := h.grant(ctx, now())
	return cmp.Or(granted, e), err
}

// endSpare prepares the spare lease for its first key.
func (h *leaseHolder) endSpare() leaseEvent {
	h.spare = false
	if h.file.unverified != nil {
		return h.drop() // try to reclaim the previous process's lease first
	}
	if h.id != 0 {
		h.save() // before the first key is written, so that a restarted registrar finds every key
	}
	return leaseEvent{}
}

// inUse reports whether there is a lease that may have keys.
func (h *leaseHolder) inUse() bool { return h.id != 0 && !h.spare }

// storeHistory returns the history ID that the store's client is bound to, if it is known.
func (h *leaseHolder) storeHistory() historyid.ID {
	id, _ := historyid.Parse(h.store.History()) // an invalid ID counts as unknown
	return id
}

// historyChanged reports whether the cluster was restored or replaced after the lease was granted.
func (h *leaseHolder) historyChanged() bool {
	return h.id != 0 && h.history.Conflicts(h.storeHistory())
}

// hasOldTTL reports whether the lease was adopted from a process with another TTL setting.
func (h *leaseHolder) hasOldTTL() bool {
	return h.inherited && (h.grantedTTL-h.ttl).Abs() >= time.Second
}

// hasOldKey reports whether the host has enrolled again since it obtained the lease.
func (h *leaseHolder) hasOldKey() bool { return h.leaseKey != h.currentKey() }

func (h *leaseHolder) currentKey() string {
	if h.key == nil {
		return ""
	}
	return h.key()
}

// setOwner changes the owner of the records. The lease file keeps the configured name.
func (h *leaseHolder) setOwner(owner string) { h.owner = owner }

// setDraining writes the lease file with the given state of the drain.
func (h *leaseHolder) setDraining(draining bool) {
	h.draining = draining
	h.save()
}

// noteStopped records in the lease file that the registrar leaves its lease behind.
func (h *leaseHolder) noteStopped() {
	if h.inUse() {
		h.stopped = true
		h.save()
	}
}

// clearCopied records in the lease file that this machine is no clone, or has replaced its
// original.
func (h *leaseHolder) clearCopied() {
	h.file.copied = false
	h.save()
}

// updateFile adds the cluster's history ID to the lease file, if it was unknown at the grant.
// Otherwise it retries a failed write of the file.
func (h *leaseHolder) updateFile() {
	if current := h.storeHistory(); !h.history.Known() && current.Known() {
		h.history = current
		h.save()
	} else {
		h.retrySave()
	}
}

// retrySave writes the lease file if the last write has failed.
func (h *leaseHolder) retrySave() {
	if h.saveErr != nil {
		h.save()
	}
}

// save writes the lease file. A failure is reported and retried later, and does not delay
// registration.
func (h *leaseHolder) save() {
	m := leaseState{
		Version: leaseFileVersion, Epoch: h.epoch, Owner: h.name, Host: h.file.host,
		Inode: h.file.inode, Draining: h.draining,
	}
	m.Copied, m.Stopped = h.file.copied, h.stopped
	if h.id != 0 && h.spare {
		m.Spare = hex(h.id)
	} else if h.id != 0 {
		m.Lease, m.History = hex(h.id), h.history
		for _, id := range h.stranded {
			m.Stranded = strings.TrimSpace(m.Stranded + " " + hex(id))
		}
	}
	h.saveErr = h.file.save(m)
}
