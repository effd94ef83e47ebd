package sdk

import (
	"context"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// A Txn is an atomic transaction. If all comparisons in If hold, the operations in Then run;
// otherwise those in Else run. All writes get the same revision. A read-only transaction is retried
// like a read.
type Txn struct {
	If         []Cmp
	Then, Else []Op
}

// Op is one operation of a transaction.
type Op struct {
	req *pb.RequestOp
	err error
}

// OpPut returns an operation that sets a key.
func OpPut(key string, value []byte, opts ...Option) Op {
	r, err := newRequest(onPut, key, value, opts)
	if err != nil {
		return Op{err: err}
	}
	return Op{req: &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r.put()}}}
}

// OpGet returns an operation that reads a key or range. It sees earlier writes of the transaction.
func OpGet(key string, opts ...Option) Op {
	r, err := newRequest(onGet, key, nil, opts)
	if err != nil {
		return Op{err: err}
	}
	return Op{req: &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r.get()}}}
}

// OpDelete returns an operation that deletes a key or range.
func OpDelete(key string, opts ...Option) Op {
	r, err := newRequest(onDelete, key, nil, opts)
	if err != nil {
		return Op{err: err}
	}
	return Op{req: &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r.delete()}}}
}

// OpTxn returns an operation that runs a nested transaction.
func OpTxn(t Txn) Op {
	r, err := t.request()
	if err != nil {
		return Op{err: err}
	}
	return Op{req: &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: r}}}
}

// A Cmp is a condition on a key. For a missing key, the create revision, mod revision, version and
// lease are 0, and a comparison of the value is always false.
type Cmp struct {
	cmp *pb.Compare
	err error
}

// CmpValue compares a key's value with value. op is "=", "!=", "<" or ">".
func CmpValue(key, op string, value []byte) Cmp {
	c := newCmp(key, op, pb.Compare_VALUE)
	c.cmp.TargetUnion = &pb.Compare_Value{Value: value}
	return c
}

// CmpVersion compares a key's version; CmpVersion(key, "=", 0) holds if the key doesn't exist.
func CmpVersion(key, op string, version int64) Cmp {
	c := newCmp(key, op, pb.Compare_VERSION)
	c.cmp.TargetUnion = &pb.Compare_Version{Version: version}
	return c
}

// CmpCreate compares a key's create revision.
func CmpCreate(key, op string, rev int64) Cmp {
	c := newCmp(key, op, pb.Compare_CREATE)
	c.cmp.TargetUnion = &pb.Compare_CreateRevision{CreateRevision: rev}
	return c
}

// CmpMod compares the revision of a key's last change.
func CmpMod(key, op string, rev int64) Cmp {
	c := newCmp(key, op, pb.Compare_MOD)
	c.cmp.TargetUnion = &pb.Compare_ModRevision{ModRevision: rev}
	return c
}

// CmpLease compares the ID of a key's lease.
func CmpLease(key, op string, lease int64) Cmp {
	c := newCmp(key, op, pb.Compare_LEASE)
	c.cmp.TargetUnion = &pb.Compare_Lease{Lease: lease}
	return c
}

// WithRange applies the condition to every key from c's key up to, but not including, end.
func (c Cmp) WithRange(end string) Cmp { return c.ranged([]byte(end)) }

// WithPrefix applies the condition to every key that begins with c's key.
func (c Cmp) WithPrefix() Cmp { return c.ranged(prefixEnd(c.cmp.GetKey())) }

func (c Cmp) ranged(end []byte) Cmp {
	if c.err != nil || c.cmp == nil {
		return c
	}
	return Cmp{cmp: &pb.Compare{
		Key: c.cmp.GetKey(), RangeEnd: end, Result: c.cmp.GetResult(), Target: c.cmp.GetTarget(), TargetUnion: c.cmp.GetTargetUnion(),
	}}
}

func newCmp(key, op string, target pb.Compare_CompareTarget) Cmp {
	c := Cmp{cmp: &pb.Compare{Key: []byte(key), Target: target}}
	switch op {
	case "=":
		c.cmp.Result = pb.Compare_EQUAL
	case "!=":
		c.cmp.Result = pb.Compare_NOT_EQUAL
	case "<":
		c.cmp.Result = pb.Compare_LESS
	case ">":
		c.cmp.Result = pb.Compare_GREATER
	default:
		c.err = fmt.Errorf("%w: comparison of key %q has the unknown operator %q; use one of = != < >", ErrInvalid, key, op)
	}
	return c
}

func (t Txn) request() (*pb.TxnRequest, error) {
	r := &pb.TxnRequest{Compare: make([]*pb.Compare, 0, len(t.If))}
	for _, c := range t.If {
		if c.err != nil {
			return nil, c.err
		}
		if c.cmp == nil {
			return nil, fmt.Errorf("%w: zero-value Cmp in Txn.If; create comparisons with the Cmp… functions", ErrInvalid)
		}
		r.Compare = append(r.Compare, c.cmp)
	}
	var err error
	if r.Success, err = requests(t.Then); err != nil {
		return nil, err
	}
	if r.Failure, err = requests(t.Else); err != nil {
		return nil, err
	}
	return r, nil
}

func requests(ops []Op) ([]*pb.RequestOp, error) {
	out := make([]*pb.RequestOp, 0, len(ops))
	for _, o := range ops {
		if o.err != nil {
			return nil, o.err
		}
		if o.req == nil {
			return nil, fmt.Errorf("%w: zero-value Op in Txn; create operations with the Op… functions", ErrInvalid)
		}
		out = append(out, o.req)
	}
	return out, nil
}

// Txn runs a transaction. If it returns [ErrUnknownOutcome], the transaction may have been
// executed, or may still be executed later.
//
// Comparisons alone do not make a retry safe. They may fail on the retry because the first attempt
// succeeded. A loop that then reads again and retries would apply its change twice. Use [Update]
// for read-modify-write, or write a unique ID in the transaction and look for it.
func (c *Client) Txn(ctx context.Context, t Txn) (TxnResult, error) {
	r, err := t.request()
	if err != nil {
		return TxnResult{}, err
	}
	resp, err := pb.NewKVClient(c.conn).Txn(ctx, r)
	if err != nil {
		return TxnResult{}, err
	}
	return txnResult(resp), nil
}
