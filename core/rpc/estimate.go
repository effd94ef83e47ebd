package rpc

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
)

// keysExamined returns about how many keys a range has to examine. It takes logarithmic time.
func keysExamined(view *mvcc.View, o mvcc.RangeOptions) int64 {
	if len(o.End) == 0 {
		return 1
	}
	current := o.Rev <= 0 || o.Rev == view.Rev()
	page := current && o.Limit > 0 && o.SortBy == mvcc.SortKey && o.MinMod|o.MaxMod|o.MinCreate|o.MaxCreate == 0
	switch {
	case current && o.CountOnly:
		return 0
	case page && o.Limit <= fewKeys:
		return o.Limit
	}
	all, _ := view.Range(mvcc.RangeOptions{Key: o.Key, End: o.End, CountOnly: true}) // cannot fail
	if page {
		return min(all.Count, o.Limit)
	}
	return all.Count
}

// readOf returns the range whose records the reply to op contains, if there is one.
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

// txnKeysExamined is keysExamined for the more expensive branch of a txn.
func txnKeysExamined(view *mvcc.View, r *pb.TxnRequest) (most int64) {
	for _, ops := range [...][]*pb.RequestOp{r.Success, r.Failure} {
		var keys int64
		for _, op := range ops {
			if o, ok := readOf(op); ok {
				keys += keysExamined(view, o)
			} else if nested := op.GetRequestTxn(); nested != nil {
				keys += txnKeysExamined(view, nested)
			}
		}
		most = max(most, keys)
	}
	for _, c := range r.Compare {
		most += keysExamined(view, mvcc.RangeOptions{Key: c.GetKey(), End: c.GetRangeEnd()})
	}
	return most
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

// txnReplySize returns about how large the reply to the larger branch of a txn is.
func txnReplySize(view *machine.View, r *pb.TxnRequest) int {
	return txnCost{}.add(view, r).size
}

// txnCost is the size of a reply, and its cost as the machine counts it to cut off a long txn.
type txnCost struct{ size, reads int }

func (before txnCost) add(view *machine.View, r *pb.TxnRequest) (most txnCost) {
	const longAnswer, lookCost, opOverhead = 64 << 20, 16, 64
	for _, ops := range [...][]*pb.RequestOp{r.Success, r.Failure} {
		c := before
		for _, op := range ops {
			c.size += opOverhead
			if o, ok := readOf(op); ok && c.reads <= max(longAnswer, int(view.Used)) {
				size, seen := rangeSize(view.KV, o)
				c.size, c.reads = c.size+size, c.reads+size+lookCost*seen
			} else if nested := op.GetRequestTxn(); nested != nil {
				c = c.add(view, nested)
			}
		}
		most = txnCost{max(most.size, c.size), max(most.reads, c.reads)}
	}
	return most
}

// rangeSize returns the size of the records in a range, and how many keys it examined one by one.
func rangeSize(view *mvcc.View, o mvcc.RangeOptions) (size, seen int) {
	if o.CountOnly {
		return 0, 0
	}
	if len(o.End) == 0 && o.Rev <= 0 {
		if rec, ok := view.Get(o.Key); ok {
			return recordsSize([]mvcc.Record{rec}, o.KeysOnly), 0
		}
		return 0, 0
	}
	res, _ := view.Range(o) // executing the range reports the error
	return recordsSize(res.KVs, o.KeysOnly), int(res.Seen)
}
