package machine

import (
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/pbwire"
)

// txnRequest is an etcdserverpb.TxnRequest in a reusable form that is cheap to decode. Its slices
// alias the input.
type txnRequest struct {
	compare          []comparison
	success, failure []operation
}

// comparison is an etcdserverpb.Compare.
type comparison struct {
	result     pb.Compare_CompareResult
	target     pb.Compare_CompareTarget
	key, end   []byte
	union      protowire.Number // protobuf field number of the operand; 0 if there is none
	number     int64
	operandVal []byte
}

// Protobuf field numbers of the operands in Compare.
const (
	unionVersion = 4
	unionCreate  = 5
	unionMod     = 6
	unionValue   = 7
	unionLease   = 8
)

type opKind uint8

// Protobuf field numbers in RequestOp.
const (
	opRange  opKind = 1
	opPut    opKind = 2
	opDelete opKind = 3
	opTxn    opKind = 4
)

// operation is an etcdserverpb.RequestOp. kind selects the valid field, or is 0 if none is set.
type operation struct {
	kind opKind
	rng  mvcc.RangeOptions
	put  putRequest
	del  deleteRequest
	txn  *txnRequest
}

// maxNesting limits the depth of nested txns that the decoder accepts. Valid txns are shallower
// still, because the number of their operations is limited.
const maxNesting = 1000

// parse decodes a request. Repeated occurrences of a field are merged, as in protobuf.
func (t *txnRequest) parse(b []byte, depth int) error {
	if depth > maxNesting {
		return fmt.Errorf("%w: transactions are nested too deeply", ErrMalformed)
	}
	for len(b) > 0 {
		f, rest, err := pbwire.Next(b)
		if err != nil {
			return err
		}
		b = rest
		if f.Type != protowire.BytesType {
			continue
		}
		switch f.Num {
		case 1:
			t.compare = appendZero(t.compare)
			err = last(t.compare).parse(f.Bytes)
		case 2:
			t.success = appendZero(t.success)
			err = last(t.success).parse(f.Bytes, depth)
		case 3:
			t.failure = appendZero(t.failure)
			err = last(t.failure).parse(f.Bytes, depth)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// appendZero appends a zero element to s.
func appendZero[E any](s []E) []E {
	var zero E
	return append(s, zero)
}

func last[E any](s []E) *E { return &s[len(s)-1] }

// reset clears the request for reuse. It drops slices that have grown too large to keep.
func (t *txnRequest) reset() {
	const keep = 256
	if cap(t.compare) > keep || cap(t.success) > keep || cap(t.failure) > keep {
		*t = txnRequest{}
		return
	}
	clear(t.compare)
	clear(t.success)
	clear(t.failure)
	t.compare, t.success, t.failure = t.compare[:0], t.success[:0], t.failure[:0]
}

func (c *comparison) parse(b []byte) error {
	for len(b) > 0 {
		f, rest, err := pbwire.Next(b)
		if err != nil {
			return err
		}
		b = rest
		switch {
		case f.Type == protowire.VarintType:
			switch f.Num {
			case 1:
				c.result = pb.Compare_CompareResult(f.Uint)
			case 2:
				c.target = pb.Compare_CompareTarget(f.Uint)
			case unionVersion, unionCreate, unionMod, unionLease:
				c.union, c.number = f.Num, int64(f.Uint)
			}
		case f.Type != protowire.BytesType:
		case f.Num == 3:
			c.key = f.Bytes
		case f.Num == unionValue:
			c.union, c.operandVal = f.Num, f.Bytes
		case f.Num == 64:
			c.end = f.Bytes
		}
	}
	return nil
}

// operand returns the comparison's numeric operand if it came from the protobuf field with the
// given number. Otherwise it returns 0.
func (c *comparison) operand(union protowire.Number) int64 {
	if c.union != union {
		return 0
	}
	return c.number
}

func (c *comparison) value() []byte {
	if c.union != unionValue {
		return nil
	}
	return c.operandVal
}

func (o *operation) parse(b []byte, depth int) error {
	for len(b) > 0 {
		f, rest, err := pbwire.Next(b)
		if err != nil {
			return err
		}
		b = rest
		if f.Type != protowire.BytesType || f.Num > protowire.Number(opTxn) {
			continue
		}
		if kind := opKind(f.Num); kind != o.kind {
			*o = operation{kind: kind} // as in a protobuf oneof, the last kind wins
		}
		switch o.kind {
		case opRange:
			err = parseRange(&o.rng, f.Bytes)
		case opPut:
			err = o.put.parse(f.Bytes)
		case opDelete:
			err = o.del.parse(f.Bytes)
		case opTxn:
			if o.txn == nil {
				o.txn = new(txnRequest)
			}
			err = o.txn.parse(f.Bytes, depth+1)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// parseRange decodes an etcdserverpb.RangeRequest.
func parseRange(o *mvcc.RangeOptions, b []byte) error {
	for len(b) > 0 {
		f, rest, err := pbwire.Next(b)
		if err != nil {
			return err
		}
		b = rest
		if f.Type == protowire.BytesType {
			switch f.Num {
			case 1:
				o.Key = f.Bytes
			case 2:
				o.End = f.Bytes
			}
			continue
		}
		if f.Type != protowire.VarintType {
			continue
		}
		switch f.Num {
		case 3:
			o.Limit = int64(f.Uint)
		case 4:
			o.Rev = int64(f.Uint)
		case 5:
			o.Order = mvcc.SortOrder(f.Uint)
		case 6:
			o.SortBy = mvcc.SortTarget(f.Uint)
		case 8:
			o.KeysOnly = f.Uint != 0
		case 9:
			o.CountOnly = f.Uint != 0
		case 10:
			o.MinMod = int64(f.Uint)
		case 11:
			o.MaxMod = int64(f.Uint)
		case 12:
			o.MinCreate = int64(f.Uint)
		case 13:
			o.MaxCreate = int64(f.Uint)
		}
	}
	return nil
}

// txnOf converts a protobuf TxnRequest to a txnRequest.
func txnOf(r *pb.TxnRequest) *txnRequest {
	t := &txnRequest{compare: make([]comparison, 0, len(r.GetCompare()))}
	for _, c := range r.GetCompare() {
		t.compare = append(t.compare, comparisonOf(c))
	}
	t.success = opsOf(r.GetSuccess())
	t.failure = opsOf(r.GetFailure())
	return t
}

func comparisonOf(c *pb.Compare) comparison {
	out := comparison{result: c.GetResult(), target: c.GetTarget(), key: c.GetKey(), end: c.GetRangeEnd()}
	switch u := c.GetTargetUnion().(type) {
	case *pb.Compare_Version:
		out.union, out.number = unionVersion, u.Version
	case *pb.Compare_CreateRevision:
		out.union, out.number = unionCreate, u.CreateRevision
	case *pb.Compare_ModRevision:
		out.union, out.number = unionMod, u.ModRevision
	case *pb.Compare_Value:
		out.union, out.operandVal = unionValue, u.Value
	case *pb.Compare_Lease:
		out.union, out.number = unionLease, u.Lease
	}
	return out
}

func opsOf(ops []*pb.RequestOp) []operation {
	out := make([]operation, 0, len(ops))
	for _, op := range ops {
		var o operation
		switch r := op.GetRequest().(type) {
		case *pb.RequestOp_RequestRange:
			o.kind, o.rng = opRange, RangeOptions(r.RequestRange)
		case *pb.RequestOp_RequestPut:
			o.kind, o.put = opPut, putOf(r.RequestPut)
		case *pb.RequestOp_RequestDeleteRange:
			d := r.RequestDeleteRange
			o.kind, o.del = opDelete, deleteRequest{key: d.GetKey(), end: d.GetRangeEnd(), prevKV: d.GetPrevKv()}
		case *pb.RequestOp_RequestTxn:
			o.kind, o.txn = opTxn, txnOf(r.RequestTxn)
		}
		out = append(out, o)
	}
	return out
}

func putOf(r *pb.PutRequest) putRequest {
	return putRequest{
		key: r.GetKey(), value: r.GetValue(), lease: r.GetLease(),
		prevKV: r.GetPrevKv(), ignoreValue: r.GetIgnoreValue(), ignoreLease: r.GetIgnoreLease(),
		origin: Origin(pbwire.Origin(r, pbwire.RequestOrigin)),
	}
}

// RangeOptions converts a range request to mvcc options.
func RangeOptions(r *pb.RangeRequest) mvcc.RangeOptions {
	return mvcc.RangeOptions{
		Key: r.GetKey(), End: r.GetRangeEnd(), Rev: r.GetRevision(), Limit: r.GetLimit(),
		CountOnly: r.GetCountOnly(), KeysOnly: r.GetKeysOnly(),
		MinMod: r.GetMinModRevision(), MaxMod: r.GetMaxModRevision(),
		MinCreate: r.GetMinCreateRevision(), MaxCreate: r.GetMaxCreateRevision(),
		SortBy: mvcc.SortTarget(r.GetSortTarget()), Order: mvcc.SortOrder(r.GetSortOrder()),
	}
}
