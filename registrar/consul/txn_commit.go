package consul

import (
	"context"
	"errors"
	"math"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/consulstate"
	"github.com/musterhq/muster/internal/protocol/relaylimit"
	"github.com/musterhq/muster/sdk"
)

// sessionIDLength is the length of a UUID. An ID of another length is not looked up.
const sessionIDLength = 36

// queryFor returns the query for what the evaluation of ops needs.
func queryFor(ops []keyOp) keyQuery {
	q := keyQuery{flags: true, locks: true}
	for _, op := range ops {
		if op.Verb != verbDelete && op.Verb != verbDeleteTree {
			q.ranges = addRange(q.ranges, op.keys())
		}
		if !op.usesLock() {
			continue
		}
		q.needLocks = true
		if id := strings.ToLower(op.Session); len(id) == sessionIDLength && !slices.Contains(q.sessions, id) {
			q.sessions = append(q.sessions, id)
		}
	}
	return q
}

// addRange adds k to ranges, which do not overlap.
func addRange(ranges []keyRange, k keyRange) []keyRange {
	if slices.ContainsFunc(ranges, func(r keyRange) bool { return r.contains(k) }) {
		return ranges
	}
	return append(slices.DeleteFunc(ranges, k.contains), k)
}

// A txnOutcome holds the results of operations, or their failures if nothing was written.
type txnOutcome struct {
	results  []pair
	failures []opFailure
}

var (
	errTxnConflict    = errors.New("the keys changed during the transaction")
	errResultsTooLong = statusError(http.StatusRequestEntityTooLarge, "Transaction results are too large: read each key only once")
)

// conflictTimeout is how long transact retries.
const conflictTimeout = 30 * time.Second

// transact runs ops atomically. Consul's operations see each other's writes and may write a key
// twice, which the store's transactions do not allow. So transact reads q, evaluates ops in memory,
// and commits their net effect on the condition that the facts it depends on still hold.
//
// An unconditional write of a new value depends on nothing, and neither does a read of a prefix, so
// they never conflict. For the results to be exact nevertheless, the commit reads q again before it
// writes, and ops are evaluated once more on that snapshot. If wantResults is false, that is
// skipped.
func (a *API) transact(ctx context.Context, ops []keyOp, q keyQuery, wantResults bool) (txnOutcome, error) {
	backoff, deadline := retry.Jittered(time.Millisecond, 100*time.Millisecond), time.Now().Add(conflictTimeout)
	for {
		var out txnOutcome
		var commitErr error
		// Commit while the memory for the snapshot is reserved, because the commit's reply is about
		// as large. The commit must not be repeated, so it does not get the read's size limit.
		err := relaylimit.ReadForClient(ctx, func(limited context.Context) error {
			s, err := a.readKeys(limited, q)
			if err == nil {
				out, commitErr = a.commit(ctx, ops, s, wantResults)
			}
			return err
		})
		switch {
		case err != nil:
			return out, err
		case !errors.Is(commitErr, errTxnConflict):
			return out, commitErr
		case time.Now().After(deadline):
			return out, statusError(http.StatusTooManyRequests, "other clients kept changing the keys for %v, and nothing was written: try again", conflictTimeout)
		case !retry.Sleep(ctx, backoff.Next()):
			return out, ctx.Err()
		}
	}
}

// commit evaluates ops on s and writes their net effect.
func (a *API) commit(ctx context.Context, ops []keyOp, s keySnapshot, wantResults bool) (txnOutcome, error) {
	e := evaluate(ops, s, uncommitted, nil)
	if e.room < 0 {
		return txnOutcome{}, errResultsTooLong
	}
	if len(e.failures) > 0 || len(e.writes(false)) == 0 {
		var err error
		if checks := permissionChecks(ops, func(keyOp) bool { return true }); len(checks) > 0 {
			_, err = a.cfg.Client.Txn(ctx, sdk.Txn{Then: checks})
		}
		if len(e.failures) > 0 {
			return txnOutcome{failures: e.failures}, err
		}
		return txnOutcome{results: e.results}, err
	}
	res, err := a.writeWithCleanup(ctx, func(cleanup bool) sdk.Txn {
		var then []sdk.Op
		if wantResults {
			then = s.query.ops()
		}
		then = append(then, e.writes(cleanup)...)
		then = append(then, permissionChecks(ops, func(op keyOp) bool { return !op.keys().prefix && !e.changes[op.Key].known() })...)
		return guardedTxn(e.guards(), then, s.query.ranges)
	})
	switch {
	case errors.Is(err, sdk.ErrFutureRevision), err == nil && !res.Succeeded:
		return txnOutcome{}, errTxnConflict
	case err != nil || !wantResults:
		return txnOutcome{}, err
	}
	return committedResults(ops, s, res)
}

// committedResults evaluates ops on the snapshot that their commit read. planned is the snapshot on
// which the commit was based.
func committedResults(ops []keyOp, planned keySnapshot, res sdk.TxnResult) (txnOutcome, error) {
	s, err := planned.query.decode(res.Results)
	if err != nil {
		return txnOutcome{}, statusError(http.StatusInternalServerError, "the transaction was applied, but its results are unknown: %v", err)
	}
	s.rev, s.offset = res.Header.Revision-1, planned.offset
	// A write was skipped only on the condition that its key stayed the same.
	rewritten := map[string]bool{}
	for _, op := range ops {
		rewritten[op.Key] = s.keys[op.Key].mod != planned.keys[op.Key].mod
	}
	e := evaluate(ops, s, res.Header.Revision, rewritten)
	if e.room < 0 {
		return txnOutcome{}, statusError(http.StatusInternalServerError, "the transaction was applied, but its results exceed the size limit")
	}
	return txnOutcome{results: e.results}, nil
}

// guards returns the conditions under which the evaluation's success and net effect are valid.
func (e *evaluation) guards() (guards []sdk.Cmp) {
	for _, key := range e.names {
		c := e.changes[key]
		if c.needsMod {
			guards = append(guards, sdk.CmpMod(key, "=", c.before.mod))
		} else if c.needsCreate {
			guards = append(guards, sdk.CmpCreate(key, "=", c.before.create))
		}
		if c.needsLock && e.snapshot.query.locks {
			guards = append(guards, sdk.CmpMod(keyspace.ConsulLocks+key, "=", c.before.lockMod))
		}
	}
	for _, id := range e.snapshot.query.sessions {
		guards = append(guards, sdk.CmpMod(keyspace.ConsulSessions+id, "=", e.snapshot.sessions[id].mod))
	}
	return guards
}

// writes returns the evaluation's net effect. If cleanup is set, it includes deleting the flags of
// deleted keys.
func (e *evaluation) writes(cleanup bool) (ops []sdk.Op) {
	var trees []keyRange
	for _, tree := range e.trees {
		trees = addRange(trees, tree)
	}
	var kept []string
	var deleted []keySpan
	for _, key := range e.names {
		switch c := e.changes[key]; {
		case c.put && c.now.exists():
			kept = append(kept, key)
			ops = append(ops, putOps(key, c.now.value, c.now.flags)...)
			if c.now.lock != c.before.lock {
				ops = append(ops, sdk.OpPut(keyspace.ConsulLocks+key, consulstate.Encode(c.now.lock)))
			}
		case c.deleted && !slices.ContainsFunc(trees, func(tree keyRange) bool { return tree.contains(keyRange{key: key}) }):
			deleted = append(deleted, keySpan{key: key})
		}
	}
	for _, tree := range trees {
		for _, s := range tree.spans() {
			deleted = append(deleted, s.without(kept)...)
		}
	}
	return append(ops, deleteOps(deleted, cleanup)...)
}

// without returns the parts of the range s that remain without the sorted keys.
func (s keySpan) without(keys []string) (parts []keySpan) {
	for _, key := range keys {
		if key < s.key || s.end != noEnd && key >= s.end {
			continue
		}
		if key > s.key {
			parts = append(parts, keySpan{s.key, key})
		}
		s.key = key + "\x00"
	}
	return append(parts, s)
}

// permissionChecks returns operations that have no effect, but are refused unless the caller may
// perform the selected writes. They stand in for writes that failed or changed nothing. Members
// check the permissions of a branch even if it does not run.
func permissionChecks(ops []keyOp, selected func(keyOp) bool) []sdk.Op {
	var ranges []keyRange
	for _, op := range ops {
		if op.writes() && selected(op) {
			ranges = addRange(ranges, op.keys())
		}
	}
	var deletes []sdk.Op
	for _, k := range ranges {
		deletes = append(deletes, deleteOps(k.spans(), false)...)
	}
	var checks []sdk.Op
	for group := range slices.Chunk(deletes, txnWidth) {
		checks = append(checks, sdk.OpTxn(sdk.Txn{Else: group}))
	}
	return checks
}

// guardedTxn returns a transaction that runs ops if all guards hold. Otherwise it either does not
// succeed or fails with sdk.ErrFutureRevision.
//
// There can be more guards than --max-txn-ops allows on the way to an operation. The excess goes
// into nested transactions beside ops, which read a future revision if a guard does not hold. That
// error rejects the whole transaction before anything is written. The caller must be allowed to
// read the keys in readable.
func guardedTxn(guards []sdk.Cmp, ops []sdk.Op, readable []keyRange) sdk.Txn {
	direct := min(len(guards), txnWidth)
	for group := range slices.Chunk(guards[direct:], txnWidth) {
		abort := sdk.OpGet(readable[0].spans()[0].key, sdk.WithRev(math.MaxInt64))
		ops = append(ops, sdk.OpTxn(sdk.Txn{If: group, Else: []sdk.Op{abort}}))
	}
	return sdk.Txn{If: guards[:direct], Then: nestOps(ops)}
}
