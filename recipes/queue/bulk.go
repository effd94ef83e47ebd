package queue

import (
	"context"

	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// bulkLen is the number of reads or moves in one transaction. Members allow 128 by default.
const bulkLen = 100

// readAll runs the reads in as few transactions as the member allows.
func (q *Queue) readAll(ctx context.Context, reads []sdk.Op) ([]sdk.GetResult, error) {
	results := make([]sdk.GetResult, 0, len(reads))
	for n := bulkLen; len(reads) > 0; {
		n = min(n, len(reads))
		r, err := q.client.Txn(ctx, sdk.Txn{Then: reads[:n]})
		if outcome.TooLarge(err) && n > 1 {
			n /= 2
			continue
		}
		if err != nil {
			return nil, err
		}

		for _, result := range r.Results {
			result.Get.Header = r.Header
			results = append(results, *result.Get)
		}
		reads = reads[n:]
	}
	return results, nil
}

// A move takes an item from its key to another prefix, unless the key has changed.
type move struct {
	from  sdk.KV
	to    string // ready, dead or nowhere
	state state
	owner string // if set, a key that must not exist

	spread bool  // the item should become ready after a random delay
	delay  int64 // if set, the lease until whose end the item is held
}

// A sendFunc runs a transaction of moves.
type sendFunc func(sdk.Txn) error

// nowhere is the destination of an item that is deleted.
const nowhere = ""

func (q *Queue) moveTxn(m move) sdk.Txn {
	id := base(m.from.Key)
	t := sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpMod(m.from.Key, "=", m.from.ModRevision)},
		Then: []sdk.Op{sdk.OpDelete(m.from.Key)},
	}
	switch {
	case m.to == nowhere:
		t.Then = append(t.Then, sdk.OpDelete(q.key(items, id)))
	case m.delay != 0:
		marker, op := q.delayMarker(m.delay)
		t.Then = append(t.Then, op, sdk.OpPut(q.key(held, marker, "/", id), m.state.encode()))
	default:
		t.Then = append(t.Then, sdk.OpPut(q.key(m.to, id), m.state.encode()))
	}

	if m.owner != "" {
		t.If = append(t.If, sdk.CmpCreate(m.owner, "=", 0))
	}
	return t
}

// moveAll passes the moves to send, in transactions with one nested transaction for each. It splits
// a transaction that the member refuses as too large.
func (q *Queue) moveAll(moves []move, send sendFunc) error {
	for limit := bulkLen; len(moves) > 0; {
		t := q.packMoves(moves[:min(limit, len(moves))])
		switch err := send(t); {
		case err == nil:
			moves = moves[len(t.Then):]
		case !outcome.TooLarge(err):
			return err
		case len(t.Then) > 1:
			limit = len(t.Then) / 2
		case len(moves[0].state.reason) > maxReason:
			moves[0].state.shortenReason()
		default:
			return err
		}
	}
	return nil
}

// packMoves returns a transaction for as many of the first moves as fit, and at least one.
func (q *Queue) packMoves(moves []move) (t sdk.Txn) {
	// A transaction may write each key only once, including the marker of a delay.
	packed, delays, size := map[string]bool{}, map[int64]bool{}, 0
	for i, m := range moves {
		id := base(m.from.Key)
		size += len(m.from.Value)
		if packed[id] || delays[m.delay] || (i > 0 && size > batchBytes) {
			break
		}
		packed[id], delays[m.delay] = true, m.delay != 0
		t.Then = append(t.Then, sdk.OpTxn(q.moveTxn(m)))
	}
	return t
}
