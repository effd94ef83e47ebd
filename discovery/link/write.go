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

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// minWriteInterval is the minimum time between two transactions.
const minWriteInterval = 10 * time.Millisecond

// maxRaces is how often in a row a transaction yields to local writes. A busy local writer could
// otherwise stop replication.
const maxRaces = 5

var (
	errFenced   = errors.New("a write was refused: the lock was lost or the cursor was changed")
	errRaced    = errors.New("the replica was written locally")
	errTooMany  = errors.New("the source has too many instances")
	errTooLarge = errors.New("the replica would be too large")
)

// A change is the new state of a replicated key.
type change struct {
	value   []byte
	deleted bool
	// The source revision and the time of arrival of a change from the watch.
	rev     int64
	arrived time.Time
}

func (ch change) op(key string, opts ...sdk.Option) sdk.Op {
	if ch.deleted {
		return sdk.OpDelete(key, opts...)
	}
	return sdk.OpPut(key, ch.value, opts...)
}

// A batch maps keys to their pending changes.
type batch map[string]change

// txnLimits bounds a transaction. It may contain up to width nested transactions, each with up to
// width operations.
type txnLimits struct{ width, bytes int }

// defaultLimits keeps transactions within a cluster's default limits of 128 operations and 1.5 MiB.
var defaultLimits = txnLimits{width: 60, bytes: 1 << 20}

func (l txnLimits) fit(ops, bytes int) bool { return ops <= l.width*l.width && bytes <= l.bytes }

// write applies a batch to the replica and advances the cursor to next. If the batch needs several
// transactions, only the last one advances the cursor, so the next replicator repeats an
// interrupted batch. Keys that the cluster rejects are found by bisection and skipped. After an
// error, the caller must load the replica again.
func (c *replicator) write(ctx context.Context, b batch, next linkstate.Cursor) error {
	for key, ch := range b {
		delete(c.skipped, key)
		if ch.deleted && !c.held.has(key) {
			delete(b, key)
		}
	}
	keys := c.applyHolds(b, c.ordered(b))
	used := c.usageAfter(b, keys)
	for _, s := range c.skipped { // skipped values stay in memory, so they count towards MaxBytes
		used.bytes += int64(len(s.value))
	}
	if c.checkLimits(used) != nil {
		used = c.withoutLocalWrites(used)
	}
	if err := c.checkLimits(used); err != nil {
		return err
	}
	for most, races := len(keys), 0; ; {
		ops, cursor := c.limits.head(b, keys[:min(most, len(keys))]), c.cursor
		if len(ops) == len(keys) {
			used = c.usageAfter(b, keys)
			cursor = next
			cursor.Count, cursor.Sum = used.count, new(used.sum)
			c.describeGaps(&cursor)
		}
		var unwritten []sdk.Cmp
		if races < maxRaces {
			unwritten = c.unwritten(b, keys[:len(ops)])
		}
		switch results, err := c.commitResults(ctx, c.withPrev(ops, b, keys), cursor, unwritten...); {
		case errors.Is(err, errRaced):
			if err := c.holdLocalWrites(ctx); err != nil {
				return err
			}
			keys, races = c.applyHolds(b, keys), races+1
		case err == nil:
			c.noteOverwritten(c.replacedEdits(b, results)...)
			for _, key := range keys[:len(ops)] {
				c.record(key, b[key], c.cursorRev)
			}
			if keys = keys[len(ops):]; len(keys) == 0 {
				c.logSkipped()
				return nil
			}
			most, races = min(2*most, len(keys)), 0
		case len(ops) > 1 && c.limits.width > 1 && containsError(err, rpctypes.ErrGRPCTooManyOps):
			c.limits.width /= 2
		case len(ops) > 1 && isTooLarge(err):
			c.limits.bytes /= 2
		case len(ops) == 0 || !c.rejectsKeys(ctx, err):
			return c.explainLocal("writing", err)
		case len(ops) > 1:
			most = len(ops) / 2
		default:
			if err := c.skip(b, keys[0], err); err != nil {
				return err
			}
			if _, substituted := b[keys[0]]; !substituted {
				keys = keys[1:]
			}
		}
	}
}

// explainLocal adds advice on how to fix it to an error from the local cluster.
func (c *replicator) explainLocal(doing string, err error) error {
	switch {
	case errors.Is(err, sdk.ErrNoSpace):
		return fmt.Errorf("this cluster is full: %s: %w", noSpaceRemedy, err)
	case isDenied(err) && c.cfg.LocalName != "":
		return fmt.Errorf("%s the replica: %w", doing, c.withLocalTokenRemedy(err))
	case isDenied(err):
		return fmt.Errorf("%s the replica: %w; run %s", doing, err, c.admitCommand())
	}
	return fmt.Errorf("%s the replica: %w", doing, err)
}

func (c *replicator) withLocalTokenRemedy(err error) error {
	return c.withTokenRemedy(err, c.cfg.LocalName, "--dc "+c.cfg.DC+" --writer", c.to)
}

// admitCommand returns the quoted command that grants the link permission to write its replica.
func (c *replicator) admitCommand() string {
	if c.registry {
		return fmt.Sprintf("'muster ctl dc admit %s --writer'", c.cfg.DC)
	}
	return termescape.Command("muster ctl dc admit %s --writer --keys %s", c.cfg.DC, termescape.ShellWord(c.to))
}

func containsError(err, target error) bool {
	return err != nil && strings.Contains(err.Error(), rpctypes.ErrorDesc(target))
}

// ordered sorts a batch's keys so that instances are put last and deleted first. A client that
// reads between two transactions then never sees an instance without the health record or override
// that takes it out of traffic. Suspect marks follow the instances, because they apply only to
// earlier ones.
func (c *replicator) ordered(b batch) []string {
	rank := func(key string) int {
		switch instance, deleted := strings.HasPrefix(key, c.counted), b[key].deleted; {
		case !instance && !deleted && !c.isMark(c.sourceKey(key)):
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

// head returns the operations for as many of the leading keys as fit in one transaction. It always
// includes the first key, even if that key alone does not fit.
func (l txnLimits) head(b batch, keys []string) (ops []sdk.Op) {
	bytes := 0
	for _, key := range keys {
		ch := b[key]
		if bytes += size(key, ch.value); len(ops) > 0 && !l.fit(len(ops)+1, bytes) {
			break
		}
		ops = append(ops, ch.op(key))
	}
	return ops
}

// nest groups operations into nested transactions, so that one request can carry more operations
// than the cluster's per-transaction limit.
func (c *replicator) nest(ops []sdk.Op) (nested []sdk.Op) {
	for part := range slices.Chunk(ops, c.limits.width) {
		nested = append(nested, sdk.OpTxn(sdk.Txn{Then: part}))
	}
	return nested
}

// commit runs one transaction that also stores the cursor.
func (c *replicator) commit(ctx context.Context, ops []sdk.Op, cursor linkstate.Cursor) error {
	_, err := c.commitResults(ctx, ops, cursor)
	return err
}

// commitResults is like commit, but also returns the results of the transaction. It returns errRaced
// if one of the comparisons fails.
func (c *replicator) commitResults(
	ctx context.Context, ops []sdk.Op, cursor linkstate.Cursor, unwritten ...sdk.Cmp,
) ([]sdk.OpResult, error) {
	c.recordEndpoints(&cursor)
	c.describeHolds(&cursor)
	cursor.Overwritten, cursor.Written, cursor.Accepting = c.overwritten, 0, c.cfg.AcceptSource
	if len(ops) == 0 && !c.registry {
		cursor.Written = c.writtenAt()
	}
	ops = append(c.nest(ops), sdk.OpPut(c.cursorKey, cursor.Encode()))
	settled := cursor.Replaced.IsZero() && !cursor.Heard.Equal(c.cursor.Heard) &&
		(cursor.Held.Count == 0 || c.holds.accepted != 0)
	if settled {
		// Delete the record of --accept-source, so that it does not also apply to a later
		// replacement of the source.
		ops = append(ops, sdk.OpDelete(c.acceptKey()))
	}
	r, err := c.transact(ctx, ops, unwritten...)
	if errors.Is(err, errFenced) && len(unwritten) > 0 {
		_, err = c.transact(ctx, nil)
		return nil, cmp.Or(err, errRaced)
	}
	if err == nil {
		c.cursor, c.cursorRev = cursor, r.Header.Revision
		if settled {
			c.unstored = nil
		}
	}
	return r.Results, err
}

// transact runs ops if the lock is held, the cursor is unchanged, and the comparisons succeed.
func (c *replicator) transact(ctx context.Context, ops []sdk.Op, also ...sdk.Cmp) (sdk.TxnResult, error) {
	retry.Sleep(ctx, time.Until(c.nextWrite))
	c.nextWrite = time.Now().Add(minWriteInterval)
	guard := append(slices.Concat(c.guard, also), sdk.CmpMod(c.cursorKey, "=", c.cursorRev))
	r, err := c.cfg.Client.Txn(ctx, sdk.Txn{If: guard, Then: ops})
	if err == nil && !r.Succeeded {
		err = errFenced
	}
	return r, err
}
