package machine

import (
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/internal/pbwire"
)

// These limits keep the cost of a txn proportional to its encoded size. Only the member that
// receives the request enforces them. Apply cannot, because it must reject exactly the same
// commands as in earlier releases.

const (
	// A txn may contain at most elementsPerOp times the cluster's operation limit in comparisons
	// and operations, including nested ones. Even an empty comparison or operation, which takes two
	// bytes on the wire, takes hundreds in memory.
	elementsPerOp = 100
	// A txn may contain at most scansPerOp times the cluster's operation limit in scans, which are
	// comparisons and operations that have a range end. The factor is 3 because a txn without
	// nesting has three lists: compare, success and failure.
	scansPerOp = 3
)

// CheckTxnCost checks a txn before it is decoded, and rejects it if its cost is far out of
// proportion to its size. It leaves malformed input for the decoder to reject.
func CheckTxnCost(b []byte, maxOps int) error {
	w := txnBudget{elements: elementsPerOp * maxOps, scans: scansPerOp * maxOps}
	w.countTxn(b, 0)
	if w.elements < 0 || w.scans < 0 {
		return fmt.Errorf("%w: a txn may have at most %d operations including nested ones, and at most %d of them may specify a key range", ErrTooManyOps, elementsPerOp*maxOps, scansPerOp*maxOps)
	}
	return nil
}

// txnBudget holds how many more elements and scans a txn may contain.
type txnBudget struct{ elements, scans int }

func (w *txnBudget) countTxn(b []byte, depth int) {
	if depth > maxNesting {
		w.elements = -1
	}
	eachMessage(b, func(num protowire.Number, element []byte) bool {
		switch num {
		case 1:
			w.elements--
			w.countScan(element, 64)
		case 2, 3:
			w.elements--
			eachMessage(element, func(kind protowire.Number, op []byte) bool {
				switch opKind(kind) {
				case opRange, opDelete:
					w.countScan(op, 2)
				case opTxn:
					w.countTxn(op, depth+1)
				}
				return w.elements >= 0
			})
		}
		return w.elements >= 0
	})
}

// countScan counts the encoded request b as a scan if it has a range end. end is the protobuf field
// number of range_end.
func (w *txnBudget) countScan(b []byte, end protowire.Number) {
	eachMessage(b, func(num protowire.Number, v []byte) bool {
		if num == end && len(v) > 0 {
			w.scans--
			return false
		}
		return true
	})
}

// eachMessage calls yield for the length-delimited fields of a message, until it returns false.
func eachMessage(b []byte, yield func(protowire.Number, []byte) bool) {
	for len(b) > 0 {
		f, rest, err := pbwire.Next(b)
		if err != nil || f.Type == protowire.BytesType && !yield(f.Num, f.Bytes) {
			return
		}
		b = rest
	}
}

// readBudget bounds the cost of a txn's reads, in bytes. If the store is larger than this, the
// store's size is the bound instead. A txn whose ranges do not overlap therefore never exceeds the
// budget.
const readBudget = 64 << 20

// visitCost is the number of bytes charged to the read budget for examining one key.
const visitCost = 16

// overBudget reports whether the txn has used up its read budget. The budget is needed because each
// read can return the whole store, and a txn that also writes blocks all other commands while it
// runs.
func (t *txnRun) overBudget() bool { return t.readCost > max(readBudget, t.bytes) }
