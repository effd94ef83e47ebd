package keysync

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/sdk"
)

// A Cluster is a connection to a cluster, with the caller's identity.
type Cluster struct {
	Conn grpc.ClientConnInterface
	// Timeout limits one request, and the wait for each part of a stream. The default is 5 s.
	Timeout time.Duration
	// Patience limits how long a transaction or a read that has begun is retried during an outage.
	// The default is 30 s.
	Patience time.Duration
}

func (c Cluster) kv() pb.KVClient         { return pb.NewKVClient(c.Conn) }
func (c Cluster) timeout() time.Duration  { return cmp.Or(c.Timeout, 5*time.Second) }
func (c Cluster) patience() time.Duration { return cmp.Or(c.Patience, 30*time.Second) }

// anySize lifts gRPC's limit on the size of a response.
var anySize = grpc.MaxCallRecvMsgSize(1<<31 - 1)

// A CompactedError reports that a revision was compacted before it had been read. It matches
// [sdk.ErrCompacted].
type CompactedError struct{ Revision int64 }

func (e *CompactedError) Error() string {
	return fmt.Sprintf("revision %d has been compacted", e.Revision)
}

// Is reports whether target is [sdk.ErrCompacted].
func (e *CompactedError) Is(target error) bool { return target == sdk.ErrCompacted }

// statusOf returns the status that a member sent, even if err wraps it.
func statusOf(err error) *status.Status {
	var s interface{ GRPCStatus() *status.Status }
	if errors.As(err, &s) {
		return s.GRPCStatus()
	}
	return status.FromContextError(err)
}

// isStatus reports whether err is the rpctypes error target.
func isStatus(err, target error) bool {
	return strings.HasPrefix(statusOf(err).Message(), rpctypes.ErrorDesc(target))
}

func isDenied(err error) bool { return statusOf(err).Code() == codes.PermissionDenied }

// isTooLarge reports whether a member, an agent or gRPC refused a request for its size.
func isTooLarge(err error) bool {
	s := statusOf(err)
	return isStatus(err, rpctypes.ErrGRPCRequestTooLarge) ||
		s.Code() == codes.ResourceExhausted && strings.Contains(s.Message(), "larger than max")
}

// isTransient reports whether a request that failed with err may succeed later.
func isTransient(err error) bool {
	code := statusOf(err).Code()
	return !isTooLarge(err) && (sdk.IsTransient(err) || code == codes.Unavailable || code == codes.DeadlineExceeded ||
		isStatus(err, rpctypes.ErrGRPCRequestTooManyRequests))
}

// persist calls try until it returns nil or a permanent error, ctx ends or the cluster's patience
// runs out. It returns the last error.
func (c Cluster) persist(ctx context.Context, try func() error) error {
	backoff := retry.Jittered(20*time.Millisecond, time.Second)
	for start := time.Now(); ; {
		err := try()
		if err == nil || !isTransient(err) || time.Since(start) > c.patience() || !backoff.Wait(ctx) {
			return err
		}
	}
}

func (c Cluster) get(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout())
	defer cancel()
	return c.kv().Range(ctx, r, anySize)
}

func (c Cluster) txn(ctx context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout())
	defer cancel()
	return c.kv().Txn(ctx, r, anySize)
}

// prefixRange returns the range of all keys that begin with prefix.
func prefixRange(prefix string) (key, end []byte) {
	return []byte(cmp.Or(prefix, "\x00")), []byte(sdk.PrefixEnd(prefix))
}

// revision returns the current revision. It fails unless the caller may read the whole prefix.
func (c Cluster) revision(ctx context.Context, prefix string) (int64, error) {
	resp, err := c.count(ctx, prefix, prefixRange)
	return resp.GetHeader().GetRevision(), err
}

// A selector returns the range of keys that a name stands for, as prefixRange does.
type selector func(name string) (key, end []byte)

// oneKey is the selector of a single key.
func oneKey(name string) (key, end []byte) { return []byte(name), nil }

// count counts the selected keys at the current revision.
func (c Cluster) count(ctx context.Context, name string, keys selector) (*pb.RangeResponse, error) {
	key, end := keys(name)
	return c.get(ctx, &pb.RangeRequest{Key: key, RangeEnd: end, CountOnly: true})
}

// errStopped ends a read whose consumer needs no more keys.
var errStopped = errors.New("the read was stopped")

// scan calls yield for each key in a range at revision rev, in key order. If end is nil, the range
// is one key. A broken read resumes after the last key.
func (c Cluster) scan(ctx context.Context, rev int64, key, end []byte, yield func(*mvccpb.KeyValue) bool) error {
	r := &pb.RangeRequest{Key: key, RangeEnd: end, Revision: rev}
	deliver := func(kvs []*mvccpb.KeyValue) error {
		for _, kv := range kvs {
			if end != nil {
				r.Key = append(kv.Key[:len(kv.Key):len(kv.Key)], 0)
			}
			if !yield(kv) {
				return errStopped
			}
		}
		return nil
	}
	read := func() error {
		if end != nil {
			if err := c.stream(ctx, r, deliver); statusOf(err).Code() != codes.Unimplemented {
				return err
			}
		}
		return c.page(ctx, r, deliver)
	}
	err := c.persist(ctx, read)
	// A slow read gets new patience as long as it advances.
	for from := key; err != nil && isTransient(err) && ctx.Err() == nil && !bytes.Equal(from, r.Key); {
		from = r.Key
		err = c.persist(ctx, read)
	}
	switch {
	case errors.Is(err, errStopped):
		return nil
	case isStatus(err, rpctypes.ErrGRPCCompacted):
		return &CompactedError{rev}
	}
	return err
}

// stream reads a range with RangeStream. That is preferred to pages, because a member counts the
// whole remaining range for each page of an earlier revision.
func (c Cluster) stream(ctx context.Context, r *pb.RangeRequest, deliver func([]*mvccpb.KeyValue) error) error {
	silent := status.Error(codes.DeadlineExceeded, "the member stopped sending keys")
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watchdog := time.AfterFunc(c.timeout(), func() { cancel(silent) })
	defer watchdog.Stop()
	s, err := c.kv().RangeStream(ctx, r, anySize)
	for err == nil {
		var part *pb.RangeStreamResponse
		if part, err = s.Recv(); err == nil {
			watchdog.Stop()
			err = deliver(part.GetRangeResponse().GetKvs())
			watchdog.Reset(c.timeout())
		}
	}
	switch {
	case errors.Is(err, io.EOF):
		return nil
	case !errors.Is(err, errStopped) && errors.Is(context.Cause(ctx), silent):
		return silent
	}
	return err
}

// page reads a range in pages of a few megabytes. deliver must advance r.Key.
func (c Cluster) page(ctx context.Context, r *pb.RangeRequest, deliver func([]*mvccpb.KeyValue) error) error {
	const pageBytes = 4 << 20
	for limit := int64(16); ; {
		resp, err := c.get(ctx, &pb.RangeRequest{Key: r.Key, RangeEnd: r.RangeEnd, Revision: r.Revision, Limit: limit})
		if err != nil {
			return err
		}
		if err := deliver(resp.Kvs); err != nil || !resp.More {
			return err
		}
		size := int64(1)
		for _, kv := range resp.Kvs {
			size += int64(len(kv.Key) + len(kv.Value))
		}
		limit = max(1, min(4*limit, limit*pageBytes/size))
	}
}
