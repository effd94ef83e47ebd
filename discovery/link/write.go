package link

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/far"
	"github.com/musterhq/muster/sdk"
)

// pace is the least time between two transactions.
const pace = 10 * time.Millisecond

var (
	errFenced   = errors.New("a write was refused: the lock has passed on, or the cursor was changed")
	errTooMany  = errors.New("the source has too many instances")
	errTooLarge = errors.New("the copy would be too large")
)

// change is the new state of a key of the copy.
type change struct {
	value   []byte
	deleted bool
}

// batch is changes by key.
type batch map[string]change

// size is about what a key takes in a request and in the store.
func size(key string, value []byte) int { return len(key) + len(value) + 32 }

// usage is what Config.MaxCount and Config.MaxBytes bound.
type usage struct {
	count int
	bytes int64
}

// add counts a key in (by 1) or out (by -1).
func (u *usage) add(counted, key string, size, by int) {
	u.bytes += int64(by * size)
	if strings.HasPrefix(key, counted) {
		u.count += by
	}
}

// contents is the keys of the copy with their sizes.
type contents struct {
	usage
	sizes map[string]int
}

// load reads the copy.
func (c *copier) load(ctx context.Context, each func(sdk.KV)) error {
	c.held = contents{sizes: map[string]int{}}
	return scan(ctx, c.cfg.Client, c.to, 0, func(kv sdk.KV) error {
		c.held.sizes[kv.Key] = size(kv.Key, kv.Value)
		c.held.add(c.counted, kv.Key, c.held.sizes[kv.Key], 1)
		each(kv)
		return nil
	})
}

func (c *copier) within(u usage) error {
	switch {
	case u.count > c.cfg.MaxCount && c.registry:
		return fmt.Errorf("%w: more than %d; raise --max-count if this cluster has room", errTooMany, c.cfg.MaxCount)
	case u.count > c.cfg.MaxCount:
		return fmt.Errorf("%w: more than %d keys; raise --max-count if this cluster has room", errTooLarge, c.cfg.MaxCount)
	case u.bytes > c.cfg.MaxBytes:
		return fmt.Errorf("%w: more than %d bytes; raise --max-bytes if this cluster has room", errTooLarge, c.cfg.MaxBytes)
	}
	return nil
}

// txnLimits bound a transaction: it nests up to width transactions of width operations each.
type txnLimits struct{ width, bytes int }

// defaultLimits fit a cluster's default limits of 128 operations and 1.5 MiB.
var defaultLimits = txnLimits{width: 60, bytes: 1 << 20}

func (l txnLimits) fit(ops, bytes int) bool { return ops <= l.width*l.width && bytes <= l.bytes }

// write applies a batch to the copy and moves the cursor to next. Of several transactions only the last moves the cursor, so a
// successor repeats the others. After an error the copy has to be loaded again.
func (c *copier) write(ctx context.Context, b batch, next far.Cursor) error {
	c.account(b)
	if err := c.within(c.held.usage); err != nil {
		return err
	}
	next.Count = c.held.count
	keys := c.ordered(b)
	for {
		ops, cursor := c.limits.head(b, keys), c.cursor
		if len(ops) == len(keys) {
			cursor = next
		}
		switch err := c.commit(ctx, ops, cursor); {
		case len(ops) > 1 && says(err, rpctypes.ErrGRPCTooManyOps):
			c.limits.width /= 2
		case len(ops) > 1 && (says(err, rpctypes.ErrGRPCRequestTooLarge) || err != nil && strings.Contains(err.Error(), "larger than max")):
			c.limits.bytes /= 2
		case err != nil:
			return fmt.Errorf("writing the copy: %w", err)
		case len(ops) == len(keys):
			return nil
		default:
			keys = keys[len(ops):]
		}
	}
}

func says(err, what error) bool {
	return err != nil && strings.Contains(err.Error(), rpctypes.ErrorDesc(what))
}

// account notes what the copy holds after a batch, and drops the batch's deletes of keys that the copy lacks.
func (c *copier) account(b batch) {
	for key, ch := range b {
		if old, had := c.held.sizes[key]; had {
			c.held.add(c.counted, key, old, -1)
			delete(c.held.sizes, key)
		} else if ch.deleted {
			delete(b, key)
		}
		if !ch.deleted {
			c.held.sizes[key] = size(key, ch.value)
			c.held.add(c.counted, key, c.held.sizes[key], 1)
		}
	}
}

// ordered sorts a batch's keys so that a reader between two of its transactions never sees an instance without the record that takes
// it out of traffic: instances are put last and deleted first.
func (c *copier) ordered(b batch) []string {
	rank := func(key string) int {
		switch instance, deleted := strings.HasPrefix(key, c.counted), b[key].deleted; {
		case !instance && !deleted:
			return 0
		case !deleted:
			return 1
		case instance:
			return 2
		}
		return 3
	}
	return slices.SortedFunc(maps.Keys(b), func(x, y string) int { return cmp.Or(rank(x)-rank(y), strings.Compare(x, y)) })
}

// head returns the operations for as many of the first keys as fit one transaction, one at least.
func (l txnLimits) head(b batch, keys []string) (ops []sdk.Op) {
	bytes := 0
	for _, key := range keys {
		ch := b[key]
		if bytes += size(key, ch.value); len(ops) > 0 && !l.fit(len(ops)+1, bytes) {
			break
		}
		if ch.deleted {
			ops = append(ops, sdk.OpDelete(key))
		} else {
			ops = append(ops, sdk.OpPut(key, ch.value))
		}
	}
	return ops
}

// commit runs one transaction that also stores the cursor.
func (c *copier) commit(ctx context.Context, ops []sdk.Op, cursor far.Cursor) error {
	txn := sdk.Txn{If: append(slices.Clone(c.guard), sdk.CmpMod(c.cursorKey, "=", c.cursorRev))}
	for part := range slices.Chunk(ops, c.limits.width) {
		txn.Then = append(txn.Then, sdk.OpTxn(sdk.Txn{Then: part}))
	}
	txn.Then = append(txn.Then, sdk.OpPut(c.cursorKey, cursor.Encode()))
	if cursor.Replaced.IsZero() && !cursor.Heard.Equal(c.cursor.Heard) {
		txn.Then = append(txn.Then, sdk.OpDelete(c.acceptKey())) // an acceptance must not outlive the hold that it was for
	}
	sleep(ctx, time.Until(c.nextWrite))
	c.nextWrite = time.Now().Add(pace)
	r, err := c.cfg.Client.Txn(ctx, txn)
	if err != nil {
		return err
	}
	if !r.Succeeded {
		return errFenced
	}
	c.cursor, c.cursorRev = cursor, r.Header.Revision
	return nil
}
