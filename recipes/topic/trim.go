package topic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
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
// Trim then moves the cursors that are behind the oldest message, and their subscribers get a gap.
// It leaves a cursor that a permission, a quota or a full store keeps it from writing, whose
// subscribers can get the deleted messages until the next compaction.
//
// Trim works in a full store. It deletes the oldest messages first, in several transactions if there
// are many. After an error, it is safe to call Trim again.
func (t *Topic) Trim(ctx context.Context, keep int64) (deleted int64, err error) {
	if keep < 0 {
		return 0, t.describe(fmt.Errorf("cannot keep %d messages; specify 0 or more", keep))
	}
	r, err := outcome.Get(ctx, t.client, t.prefix+"tail")
	if err != nil {
		return 0, t.describe(err)
	}
	var last tail
	if kv, ok := r.First(); ok {
		if last, err = parseTail(kv); err != nil {
			return 0, t.describe(err)
		}
	}
	if last.Seq <= 0 {
		return 0, t.describe(ErrNoTopic)
	}

	// The tail stays as it is. Its marks measure from the end of the log, so publishers treat the
	// deleted messages like expired ones.
	for from := t.log(0); ; {
		page, err := outcome.Get(ctx, t.client, from,
			sdk.WithRange(t.log(last.Seq+1)), sdk.WithKeysOnly(), sdk.WithLimit(trimPageSize))
		if err != nil {
			return deleted, t.describe(err)
		}
		if page.Count <= keep {
			return deleted, t.describe(t.moveTrimmedCursors(ctx))
		}
		for _, kv := range page.KVs {
			if _, _, ok := sequence.ParseKey(t.prefix, kv.Key); !ok {
				return deleted, t.describe(fmt.Errorf("%w: %q is not a message", waitqueue.ErrUnrelated, kv.Key))
			}
		}

		n := min(page.Count-keep, int64(len(page.KVs)))
		end := page.KVs[n-1].Key + "\x00"
		if err := t.deleteUnchanged(ctx, from, end, r.Header.Revision); err != nil {
			return deleted, t.describe(err)
		}
		from, deleted = end, deleted+n
	}
}

// moveTrimmedCursors moves the cursors that are behind the oldest message.
func (t *Topic) moveTrimmedCursors(ctx context.Context) error {
	oldest, err := t.findBefore(ctx, 0)
	if err != nil {
		return err
	}
	trim := func(v cursorvalue.Value, at int64) (cursorvalue.Value, error) {
		return v.Trim(oldest.Position, at), nil
	}

	folder := t.cursor("")
	for from := folder; ; {
		page, err := outcome.Get(ctx, t.client, from, sdk.WithRange(sdk.PrefixEnd(folder)), sdk.WithLimit(pageSize))
		if isRefusal(err) {
			return nil
		}
		if err != nil {
			return err
		}

		// The writes of a page share their syncs.
		var moving sync.WaitGroup
		errs := make([]error, len(page.KVs))
		for i, kv := range page.KVs {
			from = kv.Key + "\x00"
			if v, _ := cursorvalue.Parse(kv.Value); v.Seq >= oldest.Seq || !cursorvalue.Matches(kv.Value) {
				continue
			}
			moving.Go(func() {
				_, err := t.move(ctx, kv.Key[len(folder):], oldest, trim)
				if !isRefusal(err) && !errors.Is(err, ErrNoCursor) {
					errs[i] = err
				}
			})
		}
		moving.Wait()
		if err := cmp.Or(errs...); err != nil || !page.More {
			return err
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
