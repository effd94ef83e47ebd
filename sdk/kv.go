package sdk

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func (r *request) put() *pb.PutRequest {
	return &pb.PutRequest{
		Key: r.key, Value: r.value, Lease: r.lease, PrevKv: r.prevKV,
		IgnoreValue: r.ignoreValue, IgnoreLease: r.ignoreLease,
	}
}

func (r *request) get() *pb.RangeRequest {
	return &pb.RangeRequest{
		Key: r.key, RangeEnd: r.end, Revision: r.rev, Limit: r.limit, Serializable: r.serializable,
		KeysOnly: r.keysOnly, CountOnly: r.countOnly,
		SortTarget: pb.RangeRequest_SortTarget(r.sortTarget), SortOrder: pb.RangeRequest_SortOrder(r.sortOrder),
		MinModRevision: r.minMod, MaxModRevision: r.maxMod, MinCreateRevision: r.minCreate, MaxCreateRevision: r.maxCreate,
	}
}

func (r *request) delete() *pb.DeleteRangeRequest {
	d := &pb.DeleteRangeRequest{Key: r.key, RangeEnd: r.end, PrevKv: r.prevKV}
	r.internal.Cause.State(d)
	return d
}

// Put sets key to value and waits until the write is committed. If it returns [ErrUnknownOutcome],
// the write may have been executed. It returns [ErrLeaseNotFound] if the lease given to [WithLease]
// does not exist, and [ErrNoSpace] if a quota is exceeded.
func (c *Client) Put(ctx context.Context, key string, value []byte, opts ...Option) (PutResult, error) {
	r, err := newRequest(onPut, key, value, opts)
	if err != nil {
		return PutResult{}, err
	}
	resp, err := pb.NewKVClient(c.conn).Put(ctx, r.put())
	if err != nil {
		return PutResult{}, err
	}
	return putResult(resp), nil
}

// Get reads a key or a range. By default the read is linearizable and returns the latest revision.
// A missing key is not an error. With [WithRev], Get may return [ErrCompacted] or
// [ErrFutureRevision].
func (c *Client) Get(ctx context.Context, key string, opts ...Option) (GetResult, error) {
	r, err := newRequest(onGet, key, nil, opts)
	if err != nil {
		return GetResult{}, err
	}
	if r.requireLeader {
		ctx = withRequireLeader(ctx)
	}
	resp, err := pb.NewKVClient(c.conn).Range(ctx, r.get())
	if err != nil {
		return GetResult{}, err
	}
	return getResult(resp), nil
}

// Delete deletes a key or a range and waits until the write is committed. A missing key is not an
// error. If Delete returns [ErrUnknownOutcome], the write may have been executed.
func (c *Client) Delete(ctx context.Context, key string, opts ...Option) (DeleteResult, error) {
	r, err := newRequest(onDelete, key, nil, opts)
	if err != nil {
		return DeleteResult{}, err
	}
	resp, err := pb.NewKVClient(c.conn).DeleteRange(ctx, r.delete())
	if err != nil {
		return DeleteResult{}, err
	}
	return deleteResult(resp), nil
}

// Compact discards the history before rev. It returns [ErrCompacted] if rev is already compacted,
// and [ErrFutureRevision] if rev does not exist yet.
func (c *Client) Compact(ctx context.Context, rev int64, opts ...Option) error {
	r, err := newRequest(onCompact, "", nil, opts)
	if err != nil {
		return err
	}
	_, err = pb.NewKVClient(c.conn).Compact(ctx, &pb.CompactionRequest{Revision: rev, Physical: r.physical})
	return err
}
