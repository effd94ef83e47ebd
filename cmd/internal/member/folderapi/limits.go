package folderapi

import (
	"context"
	"errors"
	"net/http"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/cmd/internal/keysync"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/limit/budget"
)

// The limits of one request. The console's api/folder.ts repeats maxFileBytes.
const (
	maxKeys        = 50_000   // in a file, or in a folder at one revision
	maxFolderBytes = 64 << 20 // of a folder's keys and values, which are streamed
	maxFileBytes   = 4 << 20  // of an import or an export
	maxPlanBytes   = 12 << 20 // of the changes, which are held in memory
	maxListed      = 50       // changes in a preview
	// keyOverhead estimates the memory that a change or a file's entry needs besides its bytes.
	keyOverhead = 128
)

// checkReadable fails unless the caller may read the whole folder. It comes first, because even a
// refusal for size reveals something about the keys.
func (a *api) checkReadable(ctx context.Context, prefix string) error {
	permit, err := a.member.Permit(ctx, a.member.Node().View())
	if err != nil {
		return newError(http.StatusUnauthorized, "refused.login")
	}
	if permit.ReadRange(interval.Prefix([]byte(prefix))) != nil {
		return newError(http.StatusForbidden, "refused.permission", "what", keysync.Display(prefix))
	}
	return nil
}

// resolve returns the revision at m, which a quorum has confirmed to be readable.
func (a *api) resolve(ctx context.Context, m moment.Moment) (inspect.Moment, error) {
	at, err := inspect.RevisionAt(ctx, a.member, m)
	if err == nil && at.Stale {
		err = newError(http.StatusServiceUnavailable, "folder.no_quorum")
	}
	return at, err
}

// measure returns the memory that a folder's keys at a revision would take in a plan. It stops and
// fails as soon as the folder exceeds the limits.
func (a *api) measure(ctx context.Context, prefix string, rev int64) (int, error) {
	if err := budget.Build(ctx); err != nil {
		return 0, err
	}
	at, err := a.member.Node().View().KV.At(rev)
	if errors.Is(err, mvcc.ErrCompacted) {
		return 0, &keysync.CompactedError{Revision: rev}
	} else if err != nil {
		return 0, err
	}
	keys, size := 0, 0
	for rec := range at.Live(interval.Prefix([]byte(prefix))) {
		if keys, size = keys+1, size+len(rec.Key())+len(rec.Value()); keys > maxKeys || size > maxFolderBytes {
			return 0, newError(http.StatusRequestEntityTooLarge, "folder.too_large", "keys", maxKeys, "size", phrase.BinaryBytes(maxFolderBytes))
		}
	}
	return size + keys*keyOverhead, ctx.Err()
}

// reserveMemory waits for free memory and a concurrency slot, and then charges n bytes to the budget
// until releaseMemory is called.
func (r *request) reserveMemory(ctx context.Context, n int) error {
	if err := budget.Build(ctx); err != nil {
		return err
	}
	r.releases = append(r.releases, budget.Retain(ctx, n))
	return nil
}

func (r *request) releaseMemory() {
	for _, release := range r.releases {
		release()
	}
}
