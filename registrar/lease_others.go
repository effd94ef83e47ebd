package registrar

import (
	"context"
	"errors"
	"slices"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/sdk"
)

// This file handles other leases than the current one: those that the holder has given up, and
// those of other registrars.

// revokeStranded retries revoking the old leases that could not be revoked when they were replaced
// (leaseHolder.stranded). It forgets the leases that have ended or have no keys left.
func (h *leaseHolder) revokeStranded(ctx context.Context) {
	before := len(h.stranded)
	h.stranded = slices.DeleteFunc(h.stranded, func(lease int64) bool {
		err := h.call(ctx, func(ctx context.Context) error { return h.store.Revoke(ctx, lease) })
		return err == nil || errors.Is(err, sdk.ErrLeaseNotFound) || h.isRefusedAndEmpty(ctx, lease, err)
	})
	if len(h.stranded) < before {
		h.save()
	}
}

// isRefusedAndEmpty reports whether the revocation of a lease was refused with err although the
// lease has no keys. That happens to an enrolled agent with the lease that it had before it
// enrolled. Such a lease can be left to expire.
func (h *leaseHolder) isRefusedAndEmpty(ctx context.Context, lease int64, err error) bool {
	if !errors.Is(err, sdk.ErrPermissionDenied) {
		return false
	}
	keys, err := h.keysOf(ctx, lease)
	return err == nil && len(keys) == 0
}

// recheckShared forgets the lease that a clone of this host uses, if that lease has ended.
func (h *leaseHolder) recheckShared(ctx context.Context) {
	if h.shared == 0 {
		return
	}
	if _, err := h.keysOf(ctx, h.shared); errors.Is(err, sdk.ErrLeaseNotFound) {
		h.shared = 0
	}
}

// missedRenewal reports whether another registrar's lease is known to have used up half of its TTL.
// A running registrar renews its lease after a third. The cluster may keep such a lease for minutes
// after it has expired.
func (h *leaseHolder) missedRenewal(ctx context.Context, lease int64) bool {
	var info sdk.LeaseInfo
	err := h.call(ctx, func(ctx context.Context) (err error) {
		info, err = h.store.TimeToLive(ctx, lease)
		return err
	})
	return err == nil && hostrecord.MissedRenewal(info.Remaining, info.Granted)
}

// isLeftBehind reports whether the last process that held a lease is the one that wrote the lease file and
// then stopped, as before a reboot. A later process writes its epoch to one of the lease's instances.
func (h *leaseHolder) isLeftBehind(ctx context.Context, lease int64) bool {
	if lease != h.file.ended.id() {
		return false
	}
	keys, err := h.keysOf(ctx, lease)
	if err != nil {
		return false
	}

	adopted := false
	err = h.callBatch(ctx, len(keys), func(ctx context.Context) error {
		records, err := h.store.Fetch(ctx, refsOf(keys)...)
		for _, rec := range records {
			adopted = adopted || rec.Instance.Epoch > h.file.ended.Epoch
		}
		return err
	})
	return err == nil && !adopted
}
