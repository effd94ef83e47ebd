package sdk

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/retry"
)

// resolve determines the outcome of a commit that failed with the given error and may still be in
// flight. It returns the commit's revision, a [notApplied], or an [ErrUnknownOutcome].
func (u *update) resolve(ctx context.Context, lost error) (int64, error) {
	if u.probeKey == "" {
		// If the new keys were created and deleted again, the guards would hold again, so a retry
		// could apply the change twice.
		return 0, fmt.Errorf("sdk: cannot safely retry an update that only creates keys: %w", unknownOutcome(lost))
	}
	backoff := retry.Jittered(20*time.Millisecond, time.Second)
	for {
		rev, err := u.decide(ctx)
		switch {
		case err == nil:
			return rev, nil
		case errors.Is(err, errConflict):
			return 0, &notApplied{err}
		case !IsTransient(err) || !backoff.Wait(ctx):
			return 0, fmt.Errorf("sdk: update: %w", unknownOutcome(err))
		}
	}
}

func unknownOutcome(err error) error {
	if errors.Is(err, ErrUnknownOutcome) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrUnknownOutcome, err)
}

// decide returns the revision at which the commit was applied, or errConflict if it never will be.
func (u *update) decide(ctx context.Context) (int64, error) {
	// Retrying is safe: the commit changes u.probeKey, so at most one attempt can succeed.
	rev, err := u.commit(ctx)
	if !errors.Is(err, errConflict) {
		return rev, err
	}
	// The conflict may be on a key other than u.probeKey. That key's comparison could succeed again
	// later, if the key was created and is deleted again. So rewrite u.probeKey, which blocks
	// delayed attempts permanently.
	fence, err := u.client.Txn(ctx, Txn{
		If:   []Cmp{CmpMod(u.probeKey, "=", u.before[u.probeKey].ModRevision)},
		Then: []Op{opTouch(u.probeKey)},
	})
	if err != nil {
		return 0, err
	}
	if fence.Succeeded {
		return 0, errConflict
	}
	if rev, err = u.findCommit(ctx); err == nil && len(u.puts) == 0 {
		return 0, errors.New("the keys were deleted, but it is unknown whether this update, another client or a lease expiry deleted them")
	}
	return rev, err
}

// findCommit checks whether the next change of u.probeKey was the commit. It returns the revision
// of that change if so, and errConflict if not.
func (u *update) findCommit(ctx context.Context) (int64, error) {
	// If nothing was written after the commit, the current values show that it was applied. This
	// works even after a compaction.
	kvs, _, err := u.read(ctx, 0)
	if err != nil {
		return 0, err
	}
	now, was := kvs[u.probeKey], u.before[u.probeKey]
	if len(u.deletes) == 0 && now.CreateRevision == was.CreateRevision && now.Version == was.Version+1 && u.isCommit(kvs, now.ModRevision) {
		return now.ModRevision, nil
	}
	rev, err := u.nextChange(ctx)
	if err != nil {
		return 0, err
	}
	prior, _, err := u.read(ctx, rev-1)
	if err != nil {
		return 0, err
	}
	if prior[u.probeKey].ModRevision != was.ModRevision {
		return 0, ErrCompacted // the watch missed a deletion at the compacted revision
	}
	for _, key := range u.keys {
		if prior[key].ModRevision != u.before[key].ModRevision {
			return 0, errConflict // a guard did not hold
		}
	}
	if kvs, _, err = u.read(ctx, rev); err != nil {
		return 0, err
	}
	if !u.isCommit(kvs, rev) {
		return 0, errConflict
	}
	return rev, nil
}

// nextChange returns the revision of the first change of u.probeKey after u.rev. The key must have
// changed.
func (u *update) nextChange(ctx context.Context) (int64, error) {
	if _, err := u.client.Get(ctx, u.probeKey, WithRev(u.rev), WithCountOnly()); err != nil {
		return 0, err // for example, u.rev was compacted
	}
	ctx, cancel := u.client.conn.withDefaultTimeout(ctx)
	defer cancel()
	for batch, err := range u.client.Watch(ctx, u.probeKey, WithRev(u.rev+1)) {
		if errors.Is(err, context.DeadlineExceeded) {
			break
		}
		if err != nil {
			return 0, err
		}
		if len(batch.Events) > 0 {
			return batch.Events[0].KV.ModRevision, nil
		}
	}
	return 0, fmt.Errorf("%w: timed out reading the past revisions of key %q", ErrUnavailable, u.probeKey)
}

// isCommit reports whether kvs shows all of the commit's changes, with the puts made at rev.
func (u *update) isCommit(kvs map[string]KV, rev int64) bool {
	for key, value := range u.puts {
		if kv := kvs[key]; kv.ModRevision != rev || !bytes.Equal(kv.Value, value) || kv.Lease != u.before[key].Lease {
			return false
		}
	}
	for _, key := range u.deletes {
		if _, exists := kvs[key]; exists {
			return false
		}
	}
	return true
}
