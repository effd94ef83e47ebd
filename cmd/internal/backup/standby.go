package backup

import (
	"context"
	"time"

	"github.com/musterhq/muster/internal/keyspace/backupstatus"
	"github.com/musterhq/muster/sdk"
)

const (
	// overdueTTL is the remaining time of the lock's lease at which its holder has missed a renewal.
	overdueTTL = lockTTL / 3
	// evictionInterval is the least time between two evictions by one runner.
	evictionInterval = 5 * time.Minute
)

// standIn reports whether a standby should work although another runner holds the lock, because
// that runner is failing or may have died. This writes nothing to the cluster, so a mistake costs
// only some uploads. The standby takes the lock from a failing runner once it has done better. An
// outage that affects both therefore causes no writes.
func (k *keeper) standIn(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, silenceLimit)
	defer cancel()
	w := k.worker.Load()
	records, err := k.client.Get(ctx, backupstatus.RecordPrefix, sdk.WithPrefix())
	if err != nil {
		return w != nil
	}
	var record backupstatus.Record
	for _, kv := range records.KVs {
		switch kv.Key {
		case backupstatus.Key(k.vault.ID()):
			record, _ = backupstatus.Decode(kv.Value) // an unreadable record reports no failure
			k.inherit(record)
		case backupstatus.Key(k.provisionalID()):
			_, _ = k.client.Delete(ctx, kv.Key) // the next call tries again
		}
	}
	if record.FailingSince.IsZero() || w == nil || !w.isSound() {
		k.soundSince = time.Now()
	}
	if record.FailingSince.IsZero() {
		lease, err := k.client.TimeToLive(ctx, k.holder.Lease, false)
		if err != nil {
			return w != nil
		}
		return lease.Remaining <= overdueTTL
	}
	if time.Since(k.soundSince) >= silenceLimit && time.Since(k.evicted) >= evictionInterval {
		if _, err := k.client.Delete(ctx, k.holder.Key); err == nil {
			k.log.Info("taking the archive's lock from a runner that is failing", "host", record.Host, "reason", record.Reason)
			k.evicted = time.Now()
		}
	}
	return true
}

// isSound reports whether the worker has caught up, and nothing that a backup needs is failing.
func (w *worker) isSound() bool {
	p := w.snapshot()
	return p.bytes > 0 && !p.unusable && w.standing().archived.After(w.began) && !w.isFailing(opUpload, opList, opRead, opBase)
}
