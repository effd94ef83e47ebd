package cache

import (
	"context"
	"errors"
	"io"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/sdk"
)

const (
	// firstPage is the number of keys in the first request, when the size of a key is still unknown.
	firstPage = 500
	// pageBytes is the size at which later pages aim. For each page of a past revision, a member
	// counts all remaining keys, so there must be few of them.
	pageBytes = 3 << 20
	// maxStreamSilence is how long a listing waits for the next part of a stream.
	maxStreamSilence = 30 * time.Second
	// maxRefusals is how often a listing asks an overloaded member again before it fails.
	maxRefusals = 8
)

// nextPage returns the limit for the page that follows kvs, which must not be empty.
func nextPage(kvs []sdk.KV) int64 {
	size := 0
	for _, kv := range kvs {
		size += weight(kv)
	}
	return max(1, int64(len(kvs))*pageBytes/int64(size))
}

// List reads the first keys with a unary call, which logs in, fails over, and is enough for a small
// prefix. It streams the rest at the same revision, or reads it in pages if the member or a proxy
// cannot stream.
func (s clientSource) List(ctx context.Context, fn func(sdk.KV)) (int64, error) {
	r, err := s.get(ctx, s.prefix, s.options(sdk.WithLimit(firstPage))...)
	rev, end := r.Header.Revision, sdk.PrefixEnd(s.prefix)
	var last string
	deliver := func(kv sdk.KV) {
		last = kv.Key
		fn(kv)
	}
	// A page after a broken stream renews the login or finds another member, and then streaming
	// continues. Only streams that deliver nothing count as failures.
	for failures := 0; err == nil; {
		for _, kv := range r.KVs {
			deliver(kv)
		}
		if !r.More || len(r.KVs) == 0 {
			return rev, nil
		}
		limit := nextPage(r.KVs)
		before := last
		if failures < 2 {
			switch err := s.streamRest(ctx, rev, &last, deliver); {
			case err == nil:
				return rev, nil
			case errors.Is(err, sdk.ErrTooManyRequests), errors.Is(err, sdk.ErrCompacted):
				return 0, err
			case status.Code(err) == codes.Unimplemented:
				failures = 2
			case last == before:
				failures++
			}
		}
		r, err = s.get(ctx, last+"\x00", sdk.WithRange(end), sdk.WithLimit(limit), sdk.WithRev(rev))
	}
	return 0, err
}

// streamRest streams the keys after *last, which fn must advance. It waits for an overloaded member,
// because pages would cost that member more.
func (s clientSource) streamRest(ctx context.Context, rev int64, last *string, fn func(sdk.KV)) error {
	backoff := retry.Jittered(DefaultMinBackoff, DefaultMaxBackoff)
	for refusals := 0; ; refusals++ {
		req := &pb.RangeRequest{Key: []byte(*last + "\x00"), RangeEnd: []byte(sdk.PrefixEnd(s.prefix)), Revision: rev, Serializable: s.serializable}
		err := s.stream(ctx, req, fn)
		if !errors.Is(err, sdk.ErrTooManyRequests) || refusals == maxRefusals {
			return err
		}
		backoff.Wait(ctx)
	}
}

func (s clientSource) stream(ctx context.Context, req *pb.RangeRequest, fn func(sdk.KV)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := pb.NewKVClient(s.client.Conn()).RangeStream(ctx, req)
	if err != nil {
		return err
	}
	for {
		watchdog := time.AfterFunc(maxStreamSilence, cancel)
		part, err := stream.Recv()
		watchdog.Stop()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		for _, kv := range part.GetRangeResponse().GetKvs() {
			fn(kvFrom(kv))
		}
	}
}

func kvFrom(kv *mvccpb.KeyValue) sdk.KV {
	return sdk.KV{
		Key: string(kv.GetKey()), Value: kv.GetValue(), CreateRevision: kv.GetCreateRevision(),
		ModRevision: kv.GetModRevision(), Version: kv.GetVersion(), Lease: kv.GetLease(),
	}
}
