package backup

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/backupstatus"
	"github.com/musterhq/muster/internal/retry"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/sdk"
)

// A keeper holds an archive's lock and writes its status record. One goroutine uses it.
type keeper struct {
	*site
	session *sdk.Session // the latest, which may have ended
	lock    *lock.Lock

	stored   []byte    // the record in the cluster
	storedAt time.Time // when it was read; zero if it must be read again
	// notBefore delays the next write after a refusal, which may have cost a log entry.
	notBefore time.Time
}

func (k *keeper) run(ctx context.Context) {
	stagger := rand.N(lockTTL / 2)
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
		switch work := shouldWork(state, w != nil, time.Since(lastHeld), stagger); {
		case work && w == nil:
			if state == lockHeld {
				_ = k.readRecord(ctx) // for the worker's sake; publish tries again and reports a failure
			}
			k.log.Info("backing up", "destination", k.vault.String(), "archive", k.vault.ID(), "locked", state == lockHeld)
			k.startWorker(ctx)
			announced = false
		case state == lockTaken && !announced:
			k.log.Info("standing by, because another runner holds the archive's lock", "destination", k.vault.String(), "archive", k.vault.ID())
			k.stopWorker(ctx)
			announced = true
		}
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

// claim takes the lock if it is free, and returns its state. A standby only reads, so that it adds
// nothing to the log.
func (k *keeper) claim(parent context.Context) lockState {
	if k.lock != nil && k.lock.Context().Err() == nil {
		return lockHeld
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
	for _, holder := range holders.KVs {
		// A key without a lease belongs to no runner, and would never expire.
		if holder.Lease != 0 && (k.session == nil || holder.Lease != k.session.Lease()) {
			k.note(parent, opLock, nil)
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

// readRecord reads the archive's record. It also removes the records of the archives that this one
// has replaced, which would be reported as late for ever.
func (k *keeper) readRecord(ctx context.Context) error {
	records, err := k.client.Get(ctx, backupstatus.RecordPrefix, sdk.WithPrefix())
	if err != nil {
		return err
	}
	k.stored = nil
	for _, kv := range records.KVs {
		id := strings.TrimPrefix(kv.Key, backupstatus.RecordPrefix)
		old, err := backupstatus.Decode(kv.Value)
		switch {
		case id == k.vault.ID():
			k.stored = kv.Value
			k.inherit(old)
		// On another host, the same path may be another directory.
		case err == nil && old.Destination == k.vault.String() && (old.Host == k.cfg.Host || strings.Contains(old.Destination, "://")):
			if err := k.removeRecord(ctx, id); err != nil {
				return err
			}
		}
	}
	k.storedAt = time.Now()
	return nil
}

// removeRecord removes the record of another archive, unless that archive has a runner.
func (k *keeper) removeRecord(ctx context.Context, id string) error {
	holders, err := k.client.Get(ctx, backupstatus.LockName(id)+"/", sdk.WithPrefix())
	if err != nil || len(holders.KVs) > 0 {
		return err
	}
	if _, err = k.client.Delete(ctx, backupstatus.Key(id)); err == nil {
		k.log.Info("removed the status record of an earlier archive at this destination", "archive", id)
	}
	return err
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
	if bytes.Equal(value, k.stored) {
		k.note(ctx, opRecord, nil)
		return
	}
	put := sdk.OpPut(backupstatus.Key(k.vault.ID()), value)
	resp, err := k.client.Txn(ctx, sdk.Txn{If: k.lock.Guard(), Then: []sdk.Op{put}})
	switch k.note(ctx, opRecord, err); {
	case err == nil && resp.Succeeded:
		k.stored = value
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
	r.Destination, r.Host, r.Lease = k.vault.String(), k.cfg.Host, k.session.Lease()
	r.LateAfter, r.VerifyWithin = k.cfg.LateAfter, k.cfg.VerifyWithin
	k.describe(&r)
	w := k.worker.Load()
	standing := w.standing()

	k.mu.Lock()
	defer k.mu.Unlock()
	_, unverifiable := k.faults[opVerify]
	r.Verifying = k.cfg.canVerify() && !unverifiable && r.Verified.IsZero() && r.VerifyFailed.IsZero()
	r.FailingSince, r.Reason = k.faults.lateness(now, standing, k.cfg.Interval, min(2*silenceLimit, k.cfg.LateAfter/2))
	switch {
	case old.FailingSince.IsZero():
	case !r.FailingSince.IsZero(): // one failure has led to another
		r.FailingSince = old.FailingSince
	case !standing.archived.After(w.began): // a restart alone is no recovery
		r.FailingSince, r.Reason = old.FailingSince, old.Reason
	}
	return r
}
