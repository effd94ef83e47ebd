package backup

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/keyspace/backupstatus"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/sdk"
)

// A keeper holds an archive's lock and writes its status record. One goroutine uses it.
type keeper struct {
	*site
	session *sdk.Session // the latest, which may have ended
	lock    *lock.Lock

	holder     sdk.KV    // the key of the other runner that last held the lock
	soundSince time.Time // since when the worker has done better than that runner
	evicted    time.Time // when this runner last took the lock from another
	late       time.Time // since when the worker has been late, if that was logged

	stored   []byte    // the record in the cluster
	storedAt time.Time // when it was read; zero if it must be read again
	replaced []string  // the keys of the records that the next write removes
	// notBefore delays the next write after a refusal, which may have cost a log entry.
	notBefore time.Time
}

func (k *keeper) run(ctx context.Context) {
	stagger := rand.N(patience / 3)
	lastHeld, announced := time.Now(), false
	for {
		state := k.claim(ctx)
		if ctx.Err() != nil {
			break
		}
		if state == lockHeld || state == lockTaken {
			lastHeld = time.Now()
		}
		w := k.worker.Load()
		k.standingIn.Store(state == lockTaken)
		work := shouldWork(state, w != nil, time.Since(lastHeld), stagger) || state == lockTaken && k.standIn(ctx)
		switch {
		case work && w == nil:
			if state == lockHeld {
				_ = k.readRecord(ctx) // for the worker's sake; publish tries again and reports a failure
			}
			k.log.Info("backing up", "destination", k.vault.String(), "archive", k.vault.ID(), "locked", state == lockHeld)
			k.startWorker(ctx)
			announced = false
		case !work && state == lockTaken && !announced:
			k.log.Info("standing by, because another runner holds the archive's lock", "destination", k.vault.String(), "archive", k.vault.ID())
			k.stopWorker(ctx)
			announced = true
		}
		k.logLateness()
		if state == lockHeld {
			k.publish(ctx)
		}
		if !retry.Sleep(ctx, pollInterval) {
			break
		}
	}
	k.stopWorker(ctx)
	k.release(ctx)
}

// logLateness logs when the worker becomes late and when it catches up. Storage that is slow or
// frozen causes no error that would be logged.
func (k *keeper) logLateness() {
	w, now := k.worker.Load(), time.Now()
	if w == nil {
		k.late = time.Time{}
		return
	}
	switch since, _ := k.lateness(now, w.standing()); {
	case !since.IsZero() && k.throttle.allows(now, "late"):
		k.log.Warn("the backup is late, because the storage or the members are slow or failing",
			"for", now.Sub(since).Round(time.Second), "upload_in_progress", w.snapshot().uploading)
		k.late = since
	case since.IsZero() && !k.late.IsZero():
		k.log.Info("the backup has caught up", "after", now.Sub(k.late).Round(time.Second))
		k.late = time.Time{}
	}
}

// claim takes the lock if it is free, and returns its state. A standby only reads, so that it adds
// nothing to the log.
func (k *keeper) claim(parent context.Context) lockState {
	if k.lock != nil && k.lock.Context().Err() == nil {
		return lockHeld
	}
	if k.lock != nil && k.session.Err() == nil {
		k.notBefore = time.Now().Add(silenceLimit) // a standby has removed the key to take over
	}
	k.lock, k.storedAt = nil, time.Time{}
	ctx, cancel := context.WithTimeout(parent, 2*silenceLimit)
	defer cancel()
	name := backupstatus.LockName(k.vault.ID())
	holders, err := k.client.Get(ctx, name+"/", sdk.WithPrefix())
	if err != nil {
		k.note(parent, opLock, err)
		return lockUnknown
	}
	if !k.mayWrite(k.opened.Load()) { // the cluster may not have answered before
		return lockUnknown
	}
	for _, holder := range holders.KVs {
		// A key without a lease belongs to no runner, and would never expire.
		if holder.Lease != 0 && (k.session == nil || holder.Lease != k.session.Lease()) {
			k.note(parent, opLock, nil)
			k.holder = holder
			return lockTaken
		}
	}
	if time.Now().Before(k.notBefore) {
		return lockRefused
	}
	err = k.acquire(ctx, name, len(holders.KVs) > 0)
	if errors.Is(err, lock.ErrLocked) {
		return lockTaken
	}
	switch k.note(parent, opLock, err); {
	case err == nil:
		return lockHeld
	case sdk.IsTransient(err):
		return lockUnknown
	}
	k.notBefore = time.Now().Add(reviewInterval)
	return lockRefused
}

// acquire tries the lock. If stale is set, the key of the keeper's last session still exists, as
// after an outage or a restore.
func (k *keeper) acquire(ctx context.Context, name string, stale bool) error {
	if k.session != nil && (stale || k.session.Err() != nil) {
		k.session.Orphan()
		if err := k.client.Revoke(ctx, k.session.Lease()); err != nil && !errors.Is(err, sdk.ErrLeaseNotFound) {
			return err
		}
		k.session = nil
	}
	var err error
	if k.session == nil {
		if k.session, err = sdk.NewSession(ctx, k.client, sdk.WithTTL(lockTTL)); err != nil {
			return err
		}
	}
	k.lock, err = lock.NewMutex(k.session, name).TryLock(ctx)
	return err
}

// release gives up the lock, so that a standby takes over at once.
func (k *keeper) release(ctx context.Context) {
	if k.session == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), silenceLimit)
	defer cancel()
	if err := k.session.Close(ctx); err != nil {
		k.log.Warn("cannot release the archive's lock; it will expire", "error", err)
	}
}

// readRecord reads the archive's record. It also finds the records of the archives that this one
// has replaced, which would be reported as late for ever, and notes their loss.
func (k *keeper) readRecord(ctx context.Context) error {
	records, err := k.client.Get(ctx, backupstatus.RecordPrefix, sdk.WithPrefix())
	if err != nil {
		return err
	}
	k.stored, k.replaced = nil, nil
	for _, kv := range records.KVs {
		id := strings.TrimPrefix(kv.Key, backupstatus.RecordPrefix)
		old, err := backupstatus.Decode(kv.Value)
		switch {
		case id == k.vault.ID():
			k.stored = kv.Value
			k.inherit(old)
		case err == nil && place(old) == k.place():
			holders, err := k.client.Get(ctx, backupstatus.LockName(id)+"/", sdk.WithPrefix())
			if err != nil {
				return err
			}
			if len(holders.KVs) > 0 {
				continue
			}
			k.replaced = append(k.replaced, kv.Key)
			k.noteReplaced(ctx, id, old)
		}
	}
	k.storedAt = time.Now()
	return nil
}

// publish writes the record if it has changed.
func (k *keeper) publish(ctx context.Context) {
	if time.Now().Before(k.notBefore) {
		return
	}
	if time.Since(k.storedAt) >= reviewInterval {
		if err := k.readRecord(ctx); err != nil {
			k.note(ctx, opRecord, err)
			return
		}
	}
	value := backupstatus.Encode(k.record(time.Now()))
	if bytes.Equal(value, k.stored) && len(k.replaced) == 0 {
		k.note(ctx, opRecord, nil)
		return
	}
	ops := []sdk.Op{sdk.OpPut(backupstatus.Key(k.vault.ID()), value)}
	for _, key := range k.replaced {
		ops = append(ops, sdk.OpDelete(key))
	}
	resp, err := k.client.Txn(ctx, sdk.Txn{If: k.lock.Guard(), Then: ops})
	switch k.note(ctx, opRecord, err); {
	case err == nil && resp.Succeeded:
		k.stored, k.replaced = value, nil
	case err == nil || sdk.IsTransient(err):
		k.storedAt = time.Time{}
	default:
		k.notBefore = time.Now().Add(reviewInterval)
	}
}

// record returns the archive's current status.
func (k *keeper) record(now time.Time) backupstatus.Record {
	old, _ := backupstatus.Decode(k.stored) // a missing or unreadable record has nothing to keep
	r := old
	k.sign(&r)
	r.Lease = k.session.Lease()
	k.describe(&r)
	k.known.Lock()
	r.Rekeyed = k.known.rekeyed
	k.known.losses.describe(&r, now, k.known.verifications)
	k.known.sighting.describe(&r)
	k.known.Unlock()
	w := k.worker.Load()
	standing := w.standing()

	unverified := r.Verified.IsZero() && r.VerifyFailed.IsZero() || r.Verified.Before(r.Rekeyed)
	r.Verifying = unverified && k.cfg.canVerify() && !k.isFailing(opVerify, opResults)
	r.BaseFailingSince, r.BaseReason = time.Time{}, ""
	k.mu.Lock()
	if f, failing := k.faults[opBase]; failing && now.Sub(f.since) > k.cfg.LateAfter {
		r.BaseFailingSince, r.BaseReason = f.since, f.reason
	}
	k.mu.Unlock()
	r.FailingSince, r.Reason = k.lateness(now, standing)
	switch {
	case old.FailingSince.IsZero():
	case !r.FailingSince.IsZero(): // one failure has led to another
		r.FailingSince = old.FailingSince
	case !standing.archived.After(w.began): // a restart alone is no recovery
		r.FailingSince, r.Reason = old.FailingSince, old.Reason
	}
	return r
}
