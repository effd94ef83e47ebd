package machine

import (
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/internal/pbwire"
)

// What a txn costs grows with its bytes, or is refused. The members that apply it must agree on refusals, also with those of earlier
// releases: so these are made by the one that takes the request, and Apply has none of them.

const (
	// elementsAnOp is how many comparisons and operations a txn may have, nested ones included, for each that the cluster allows
	// in a list: an empty one is two bytes on the wire and some hundred in memory.
	elementsAnOp = 100
	// scansAnOp is likewise how many of them may have a range end: a txn without nested ones can't have more than three lists.
	scansAnOp = 3
)

// WeighTxn refuses the wire bytes of a txn that would cost far more than they are long, before they are decoded. What is
// malformed passes: decoding tells.
func WeighTxn(b []byte, maxOps int) error {
	w := weight{elements: elementsAnOp * maxOps, scans: scansAnOp * maxOps}
	w.txn(b, 0)
	if w.elements < 0 || w.scans < 0 {
		return fmt.Errorf("%w: at most %d with nested ones, %d of them with a range end", ErrTooManyOps, elementsAnOp*maxOps, scansAnOp*maxOps)
	}
	return nil
}

// weight is what is left of both limits.
type weight struct{ elements, scans int }

func (w *weight) txn(b []byte, depth int) {
	if depth > maxNesting {
		w.elements = -1
	}
	eachMessage(b, func(num protowire.Number, element []byte) bool {
		switch num {
		case 1:
			w.elements--
			w.scan(element, 64)
		case 2, 3:
			w.elements--
			eachMessage(element, func(kind protowire.Number, op []byte) bool {
				switch opKind(kind) {
				case opRange, opDelete:
					w.scan(op, 2)
				case opTxn:
					w.txn(op, depth+1)
				}
				return w.elements >= 0
			})
		}
		return w.elements >= 0
	})
}

// scan counts a request whose field end isn't empty.
func (w *weight) scan(b []byte, end protowire.Number) {
	eachMessage(b, func(num protowire.Number, v []byte) bool {
		if num == end && len(v) > 0 {
			w.scans--
			return false
		}
		return true
	})
}

// eachMessage visits the length-delimited fields of a message until yield says false.
func eachMessage(b []byte, yield func(protowire.Number, []byte) bool) {
	for len(b) > 0 {
		f, rest, err := pbwire.Next(b)
		if err != nil || f.Type == protowire.BytesType && !yield(f.Num, f.Bytes) {
			return
		}
		b = rest
	}
}

// longAnswer is what the reads of a txn may come to in bytes before no further one is made, or as much as all data if that is
// more: reads that don't overlap never get there.
const longAnswer = 64 << 20

// lookCost is what it counts for that a key was looked at and isn't in the answer.
const lookCost = 16

// overdrawn tells whether a txn may make no further read. Each of them may give the whole store, and one that writes, too, is
// answered while all others wait.
func (t *txnRun) overdrawn() bool { return t.answered > max(longAnswer, t.bytes) }
