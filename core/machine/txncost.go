package machine

import (
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/internal/base/pbwire"
)

// These limits keep the cost of a txn proportional to its encoded size. They are enforced only by
// the member that receives the request. Apply cannot enforce them, because it must reject exactly
// the same commands as earlier releases did.

const (
	// A txn may contain at most elementsPerOp * maxOps comparisons and operations, including nested
	// ones. maxOps is the cluster's operation limit. The limit is needed because even an empty
	// element takes hundreds of bytes in memory, but only two on the wire.
	elementsPerOp = 100
	// A txn may contain at most scansPerOp * maxOps scans, where maxOps is the cluster's operation
	// limit. A scan is a comparison or operation that has a range end. The factor is 3 because a
	// txn without nesting has three lists: compare, success and failure.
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

// countScan counts the encoded request b as a scan if it has a range end. The second argument is
// the protobuf field number of the request's range_end.
func (w *txnBudget) countScan(b []byte, end protowire.Number) {
	eachMessage(b, func(num protowire.Number, v []byte) bool {
		if num == end && len(v) > 0 {
			w.scans--
			return false
		}
		return true
	})
}

// eachMessage calls yield for each length-delimited field of a message. It stops when yield returns
// false.
func eachMessage(b []byte, yield func(protowire.Number, []byte) bool) {
	for len(b) > 0 {
		f, rest, err := pbwire.Next(b)
		if err != nil || f.Type == protowire.BytesType && !yield(f.Num, f.Bytes) {
			return
		}
		b = rest
	}
}

// readBudget is the limit on the cost of a txn's reads, in bytes. For a larger store, the limit is
// the store's size instead. A txn that reads no key twice therefore never exceeds the limit.
const readBudget = 64 << 20

// visitCost is the number of bytes charged to the read budget for examining one key.
const visitCost = 16

// overBudget reports whether the txn has used up its read budget. The budget is needed because each
// read can return the whole store, and a txn that also writes blocks all other commands while it
// runs.
func (t *txnRun) overBudget() bool { return t.readCost > max(readBudget, t.bytes) }
