package topic

import (
	"context"
	"errors"
	"fmt"

	"github.com/musterhq/muster/internal/protocol/sequence"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// trimPageSize is the number of messages that Trim deletes in one transaction.
const trimPageSize = 10_000

// Trim deletes all but the newest keep messages, and returns how many it deleted. It ignores
// messages that are published meanwhile, and fails if the topic does not exist. Cursors stay, and
// numbering continues.
//
// Trim only deletes keys, so it works in a full store. It deletes the oldest messages first, in
// several transactions if there are many. After an error, it is safe to call Trim again.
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
		return 0, t.describe(errors.New("no such topic"))
	}

	// The tail stays as it is. Its marks measure from the end of the log, so publishers treat the
	// deleted messages like expired ones.
	for from := t.log(0); ; {
		page, err := outcome.Get(ctx, t.client, from,
			sdk.WithRange(t.log(last.Seq+1)), sdk.WithKeysOnly(), sdk.WithLimit(trimPageSize))
		if err != nil || page.Count <= keep {
			return deleted, t.describe(err)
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
