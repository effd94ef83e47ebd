package v3rpc

import (
	"bytes"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
)

// skipsPerKey is how many deleted keys a scan can skip in the time needed to examine one live key.
const skipsPerKey = 16

// keysExamined estimates how many keys, live or deleted, a range request examines. The estimate
// takes logarithmic time.
func keysExamined(view *mvcc.View, o mvcc.RangeOptions) int64 {
	if o.Rev == view.Rev() {
		o.Rev = 0
	}
	return asKeys(view.Visits(o))
}

func asKeys(examined, skipped int64) int64 { return examined + skipped/skipsPerKey }

// readOf returns the key range that op reads for its reply. ok is false if op returns no records.
func readOf(op *pb.RequestOp) (o mvcc.RangeOptions, ok bool) {
	if r := op.GetRequestRange(); r != nil {
		return mvcc.RangeOptions{
			Key: r.Key, End: r.RangeEnd, Rev: r.Revision, Limit: r.Limit, CountOnly: r.CountOnly, KeysOnly: r.KeysOnly,
			MinMod: r.MinModRevision, MaxMod: r.MaxModRevision, MinCreate: r.MinCreateRevision, MaxCreate: r.MaxCreateRevision,
			SortBy: mvcc.SortTarget(r.SortTarget), Order: mvcc.SortOrder(r.SortOrder),
		}, true
	}
	if r := op.GetRequestDeleteRange(); r.GetPrevKv() {
		return mvcc.RangeOptions{Key: r.Key, End: r.RangeEnd}, true
	}
	r := op.GetRequestPut()
	return mvcc.RangeOptions{Key: r.GetKey()}, r.GetPrevKv()
}

// txnKeysExamined is like keysExamined, for the more expensive branch of a txn.
func txnKeysExamined(view *mvcc.View, r *pb.TxnRequest) (most int64) {
	for _, ops := range [...][]*pb.RequestOp{r.Success, r.Failure} {
		var keys int64
		for _, op := range ops {
			if del := op.GetRequestDeleteRange(); len(del.GetRangeEnd()) > 0 {
				keys += asKeys(view.Entries(del.Key, del.RangeEnd))
			} else if o, ok := readOf(op); ok {
				// Do not use keysExamined here: its estimate is for the view's revision, which may
				// be out of date when the txn runs.
				keys += asKeys(view.Visits(o))
			} else if nested := op.GetRequestTxn(); nested != nil {
				keys += txnKeysExamined(view, nested)
			}
		}
		most = max(most, keys)
	}
	return most + comparedKeys(view, r)
}

// comparedKeys is like keysExamined, for the comparisons of a txn. It ignores nested txns.
func comparedKeys(view *mvcc.View, r *pb.TxnRequest) (keys int64) {
	for _, c := range r.Compare {
		live, _ := view.Entries(c.GetKey(), c.GetRangeEnd())
		keys += live
	}
	return keys
}

// txnOps returns the number of operations and comparisons in both branches of a txn.
func txnOps(r *pb.TxnRequest) int64 {
	n := int64(len(r.Compare) + len(r.Success) + len(r.Failure))
	for _, ops := range [...][]*pb.RequestOp{r.Success, r.Failure} {
		for _, op := range ops {
			if nested := op.GetRequestTxn(); nested != nil {
				n += txnOps(nested)
			}
		}
	}
	return n
}

// txnReplySize estimates the size of the reply to the larger branch of a txn.
func txnReplySize(view *machine.View, r *pb.TxnRequest) int {
	var few [8]*pb.PutRequest
	cost, _ := txnCost{}.add(view, r, few[:0])
	return cost.size
}

// A txnCost holds the estimated size of a txn's reply and the cost of its reads. The state machine
// aborts a txn whose read cost is too high.
type txnCost struct{ size, reads int }

// add returns the receiver's cost plus the cost of the more expensive branch of r. The argument
// "earlier" lists the puts that precede r, whose values are visible to the reads in r. The result
// "all" lists those puts plus the puts of both branches.
func (before txnCost) add(view *machine.View, r *pb.TxnRequest, earlier []*pb.PutRequest) (most txnCost, all []*pb.PutRequest) {
	const longAnswer, lookCost, opOverhead = 64 << 20, 16, 64
	all = earlier
	for _, ops := range [...][]*pb.RequestOp{r.Success, r.Failure} {
		c, puts := before, earlier
		if len(all) > len(earlier) {
			puts = slices.Clip(earlier) // the first branch has already appended to this slice
		}
		for _, op := range ops {
			c.size += opOverhead
			if o, ok := readOf(op); ok && c.reads <= max(longAnswer, int(view.Used)) {
				size, seen := rangeSize(view.KV, o)
				own := putsSize(puts, o)
				if len(o.End) == 0 {
					size = max(size, own)
				} else {
					size += own
				}
				c.size, c.reads = c.size+size, c.reads+size+lookCost*seen
			} else if nested := op.GetRequestTxn(); nested != nil {
				c, puts = c.add(view, nested, puts)
			}
			if put := op.GetRequestPut(); put != nil {
				puts = append(puts, put)
			}
		}
		most, all = txnCost{max(most.size, c.size), max(most.reads, c.reads)}, append(all, puts[len(earlier):]...)
	}
	return most, all
}

// putsSize returns how many bytes the given puts add to the reply of o, a later range read in the
// same txn.
func putsSize(puts []*pb.PutRequest, o mvcc.RangeOptions) (size int) {
	const recordOverhead = 64
	if o.CountOnly || o.Rev > 0 {
		return 0
	}
	for _, p := range puts {
		order := bytes.Compare(p.Key, o.Key)
		if order == 0 || order > 0 && (string(o.End) == "\x00" || bytes.Compare(p.Key, o.End) < 0) {
			size += recordOverhead + len(p.Key)
			if !o.KeysOnly {
				size += len(p.Value)
			}
		}
	}
	return size
}

// rangeSize returns the size of the records in a range, and the number of keys that it had to
// examine individually.
func rangeSize(view *mvcc.View, o mvcc.RangeOptions) (size, seen int) {
	if o.CountOnly {
		return 0, 0
	}
	o.Rev = min(o.Rev, view.Rev()) // a future revision may exist when the txn runs
	if len(o.End) == 0 && o.Rev <= 0 {
		if rec, ok := view.Get(o.Key); ok {
			return recordsSize([]mvcc.Record{rec}, o.KeysOnly), 0
		}
		return 0, 0
	}
	res, _ := view.Range(o) // an error is reported later, when the range is executed
	return recordsSize(res.KVs, o.KeysOnly), int(res.Seen)
}
