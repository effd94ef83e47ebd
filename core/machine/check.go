package machine

import (
	"bytes"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/interval"
)

// This file validates requests without reference to the state. core/api/v3rpc runs these checks
// before it proposes, so that an invalid request costs no log entry. Apply repeats them, because it
// cannot assume that a log entry was validated.

// check rejects a put with an empty key or contradictory fields.
func (p *putRequest) check() error {
	switch {
	case len(p.key) == 0:
		return ErrEmptyKey
	case p.ignoreValue && len(p.value) != 0:
		return ErrValueProvided
	case p.ignoreLease && p.lease != 0:
		return ErrLeaseProvided
	}
	return nil
}

// checkRange rejects a range with an empty key or an unknown sort option.
func checkRange(o *mvcc.RangeOptions) error {
	switch {
	case len(o.Key) == 0:
		return ErrEmptyKey
	case o.Order < mvcc.OrderNone || o.Order > mvcc.OrderDescend:
		return fmt.Errorf("%w: order %d", ErrInvalidSortOption, o.Order)
	case o.SortBy < mvcc.SortKey || o.SortBy > mvcc.SortValue:
		return fmt.Errorf("%w: target %d", ErrInvalidSortOption, o.SortBy)
	}
	return nil
}

// CheckDelete rejects a delete with an empty key.
func CheckDelete(r *pb.DeleteRangeRequest) error {
	if len(r.GetKey()) == 0 {
		return ErrEmptyKey
	}
	return nil
}

// CheckTxn rejects a txn that has too many operations, has an invalid one, or could write a key
// twice.
func CheckTxn(r *pb.TxnRequest, maxOps int) error { return txnOf(r).check(maxOps) }

func (t *txnRequest) check(maxOps int) error {
	if err := t.checkOps(maxOps); err != nil {
		return err
	}
	for _, ops := range [...][]operation{t.success, t.failure} {
		if !mayWriteTwice(ops) {
			continue
		}
		if _, err := collectWrites(ops); err != nil {
			return err
		}
	}
	return nil
}

// checkOps validates each operation. A txn's weight is the length of its longest list (compare,
// success or failure), and must not exceed maxOps. Each nested txn is limited to maxOps minus that
// weight, which also bounds the nesting depth.
func (t *txnRequest) checkOps(maxOps int) error {
	weight := max(len(t.compare), len(t.success), len(t.failure))
	if weight > maxOps {
		return fmt.Errorf("%w: got %d, but the limit is %d", ErrTooManyOps, weight, maxOps)
	}
	for i := range t.compare {
		if len(t.compare[i].key) == 0 {
			return ErrEmptyKey
		}
	}
	for _, ops := range [...][]operation{t.success, t.failure} {
		for i := range ops {
			if err := ops[i].check(maxOps - weight); err != nil {
				return err
			}
		}
	}
	return nil
}

func (o *operation) check(maxOps int) error {
	switch o.kind {
	case opRange:
		return checkRange(&o.rng)
	case opPut:
		return o.put.check()
	case opDelete:
		if len(o.del.key) == 0 {
			return ErrEmptyKey
		}
		return nil
	case opTxn:
		return o.txn.checkOps(maxOps)
	}
	return fmt.Errorf("%w: empty operation", ErrKeyNotFound) // as in etcd
}

// A writeSet holds the keys that a list of operations may write in any branch. It omits unbounded
// deletes (range_end "\x00"), because etcd does not treat a put and such a delete as a conflict. If
// both affect a key, the later operation wins.
type writeSet struct {
	puts map[string]struct{}
	dels interval.Tree[struct{}]
}

func (w *writeSet) has(key string) bool {
	if _, put := w.puts[key]; put {
		return true
	}
	return w.dels.Len() > 0 && w.dels.Intersects(interval.Point([]byte(key)))
}

func (w *writeSet) addDelete(d *deleteRequest) {
	if !bytes.Equal(d.end, []byte{0}) {
		w.dels.Insert(interval.Of(d.key, d.end), struct{}{})
	}
}

// addAll adds the writes of a nested txn, merging the smaller set into the larger.
func (w *writeSet) addAll(o *writeSet) {
	if len(o.puts) > len(w.puts) {
		w.puts, o.puts = o.puts, w.puts
	}
	for k := range o.puts {
		w.puts[k] = struct{}{}
	}
	if o.dels.Len() > w.dels.Len() {
		w.dels, o.dels = o.dels, w.dels
	}
	o.dels.All(func(h *interval.Handle[struct{}]) bool {
		w.dels.Insert(h.Range, struct{}{})
		return true
	})
}

// collectWrites returns the puts and deletes of ops, including those of nested txns. It rejects a
// key that could be put twice, or put and deleted. Deletes may overlap, and both branches of a
// nested txn may put the same key.
//
// As in etcd, the puts of a nested txn are checked against the deletes in ops and in earlier nested
// txns, but not against the deletes in later nested txns. Puts directly in ops are checked against
// all other writes.
func collectWrites(ops []operation) (*writeSet, error) {
	w := &writeSet{puts: make(map[string]struct{})}
	for i := range ops {
		if ops[i].kind == opDelete {
			w.addDelete(&ops[i].del)
		}
	}
	for i := range ops {
		if ops[i].kind != opTxn {
			continue
		}
		then, err := collectWrites(ops[i].txn.success)
		if err != nil {
			return nil, err
		}
		otherwise, err := collectWrites(ops[i].txn.failure)
		if err != nil {
			return nil, err
		}
		for _, nested := range [...]*writeSet{then, otherwise} {
			for k := range nested.puts {
				if w.has(k) {
					// Omit the key: with random map order, members could report different keys.
					return nil, ErrDuplicateKey
				}
			}
		}
		w.addAll(then)
		w.addAll(otherwise)
	}
	for i := range ops {
		if ops[i].kind != opPut {
			continue
		}
		key := string(ops[i].put.key)
		if w.has(key) {
			return nil, fmt.Errorf("%w: %q", ErrDuplicateKey, key)
		}
		w.puts[key] = struct{}{}
	}
	return w, nil
}

// mayWriteTwice reports whether ops could contain more than one write. Most txns contain at most
// one, so the caller can skip collectWrites for them.
func mayWriteTwice(ops []operation) bool {
	n := 0
	for i := range ops {
		switch ops[i].kind {
		case opTxn:
			return true
		case opPut, opDelete:
			n++
		}
	}
	return n > 1
}
