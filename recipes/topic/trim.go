package topic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"

	"github.com/musterhq/muster/internal/protocol/cursorvalue"
	"github.com/musterhq/muster/internal/protocol/sequence"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// trimPageSize is the number of messages that Trim deletes in one transaction.
const trimPageSize = 10_000

// Trim deletes all but the newest keep messages, and returns how many it deleted. It ignores
// messages that are published meanwhile, and fails if the topic does not exist. Numbering continues.
//
// Trim then moves the cursors that are behind the messages to keep, and their subscribers get a gap.
// It leaves a cursor that a permission, a quota or a full store keeps it from writing, whose
// subscribers can get the deleted messages until the next compaction. It logs that with
// [slog.Default]; [Topic.TrimAndReport] returns it instead.
//
// Trim works in a full store. It deletes the oldest messages first, in several transactions if there
// are many. After an error, it is safe to call Trim again.
func (t *Topic) Trim(ctx context.Context, keep int64) (deleted int64, err error) {
	report, err := t.TrimAndReport(ctx, keep)
	if report.Unmoved != nil {
		slog.WarnContext(ctx, "topic: trimmed without moving all cursors", "err", report.Unmoved)
	}
	return report.Deleted, err
}

// A TrimReport is the result of [Topic.TrimAndReport].
type TrimReport struct {
	// Deleted is the number of messages that were deleted.
	Deleted int64
	// Moved is the number of cursors that were moved.
	Moved int
	// Unmoved says which cursors could not be moved, and why. It is nil if there are none.
	Unmoved error
}

// TrimAndReport is like [Topic.Trim], but also reports what happened to the cursors.
func (t *Topic) TrimAndReport(ctx context.Context, keep int64) (report TrimReport, err error) {
	if keep < 0 {
		return report, t.describe(fmt.Errorf("cannot keep %d messages; specify 0 or more", keep))
	}
	r, err := outcome.Get(ctx, t.client, t.prefix+"tail")
	if err != nil {
		return report, t.describe(err)
	}
	var last tail
	if kv, ok := r.First(); ok {
		if last, err = parseTail(kv); err != nil {
			return report, t.describe(err)
		}
	}
	if last.Seq <= 0 {
		return report, t.describe(ErrNoTopic)
	}

	// The tail stays as it is. Its marks measure from the end of the log, so publishers treat the
	// deleted messages like expired ones.
	for from := t.log(0); ; {
		page, err := outcome.Get(ctx, t.client, from,
			sdk.WithRange(t.log(last.Seq+1)), sdk.WithKeysOnly(), sdk.WithLimit(trimPageSize))
		if err != nil {
			return report, t.describe(err)
		}
		if page.Count <= keep {
			err := t.moveTrimmedCursors(ctx, last.Seq-keep, &report)
			return report, t.describe(err)
		}
		for _, kv := range page.KVs {
			if _, _, ok := sequence.ParseKey(t.prefix, kv.Key); !ok {
				return report, t.describe(fmt.Errorf("%w: %q is not a message", waitqueue.ErrUnrelated, kv.Key))
			}
		}

		n := min(page.Count-keep, int64(len(page.KVs)))
		end := page.KVs[n-1].Key + "\x00"
		if err := t.deleteUnchanged(ctx, from, end, r.Header.Revision); err != nil {
			return report, t.describe(err)
		}
		from = end
		report.Deleted += n
	}
}

// findTrimmed returns the position before the oldest message, but at most that after message limit.
// A publisher's limits may have deleted later ones, which subscribers can still get.
func (t *Topic) findTrimmed(ctx context.Context, limit int64) (location, error) {
	oldest, err := t.findBefore(ctx, 0)
	if err == nil && oldest.Seq > limit {
		return t.findAfter(ctx, limit)
	}
	return oldest, err
}

// moveTrimmedCursors moves the cursors past the deleted messages, up to message limit.
func (t *Topic) moveTrimmedCursors(ctx context.Context, limit int64, report *TrimReport) error {
	if limit <= 0 {
		return nil
	}
	oldest, err := t.findTrimmed(ctx, limit)
	if err != nil {
		return err
	}
	trim := func(v cursorvalue.Value, at int64) (cursorvalue.Value, error) {
		return v.Trim(oldest.Position, at), nil
	}

	folder, refused := t.cursor(""), 0
	for from := folder; ; {
		page, err := outcome.Get(ctx, t.client, from, sdk.WithRange(sdk.PrefixEnd(folder)), sdk.WithLimit(pageSize))
		if isRefusal(err) {
			report.Unmoved = t.describe(fmt.Errorf("cannot read the cursors to move them: %w", err))
			return nil
		}
		if err != nil {
			return err
		}

		// The writes of a page share their syncs.
		var moving sync.WaitGroup
		moves, errs := make([]Move, len(page.KVs)), make([]error, len(page.KVs))
		for i, kv := range page.KVs {
			from = kv.Key + "\x00"
			if v, _ := cursorvalue.Parse(kv.Value); v.Seq >= oldest.Seq || !cursorvalue.Matches(kv.Value) {
				continue
			}
			moving.Go(func() { moves[i], errs[i] = t.move(ctx, kv.Key[len(folder):], oldest, trim) })
		}
		moving.Wait()

		var failure error
		for i, err := range errs {
			switch {
			case moves[i].Moved:
				report.Moved++
			case isRefusal(err):
				refused++
				report.Unmoved = t.describe(fmt.Errorf("cannot move cursor %q (%d in all): %w",
					page.KVs[i].Key[len(folder):], refused, err))
			case !errors.Is(err, ErrNoCursor):
				failure = cmp.Or(failure, err)
			}
		}
		if failure != nil || !page.More {
			return failure
		}
	}
}

// deleteUnchanged deletes a range of keys, unless one was written after revision rev. Such a key
// may be a message of a new topic with the same name, or not a message at all.
func (t *Topic) deleteUnchanged(ctx context.Context, from, end string, rev int64) error {
	r, _, err := outcome.Txn(ctx, t.client, sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpMod(from, "<", rev+1).WithRange(end)},
		Then: []sdk.Op{sdk.OpDelete(from, sdk.WithRange(end))},
	})
	if err == nil && !r.Succeeded {
		return errors.New("the oldest messages were replaced during trimming; try again")
	}
	return err
}
