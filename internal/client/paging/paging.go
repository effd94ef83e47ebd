// Package paging reads a range of keys in several linearizable requests.
package paging

import (
	"cmp"
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/sdk"
)

// A Store reads keys, as [sdk.Client] does.
type Store interface {
	Get(ctx context.Context, key string, opts ...sdk.Option) (sdk.GetResult, error)
}

// A Range says which keys to read, and how.
type Range struct {
	Start, End string
	Limit      int64 // keys per request
	// Rev pins all pages to one revision. If *Rev is 0, the first page sets it. If Rev is nil, each
	// page is read at the latest revision.
	Rev     *int64
	Timeout time.Duration // of each request; 0 means none
	Shrink  bool          // on ResourceExhausted, try again with an eighth of the limit, down to 1
}

// Pages calls visit with each page, in key order. It returns the first error of s or visit as it is.
func (r Range) Pages(ctx context.Context, s Store, visit func([]sdk.KV) error) error {
	for {
		page, err := r.get(ctx, s)
		if r.Shrink && r.Limit > 1 && status.Code(err) == codes.ResourceExhausted {
			r.Limit = max(1, r.Limit/8)
			continue
		}
		if err != nil {
			return err
		}
		if r.Rev != nil {
			*r.Rev = cmp.Or(*r.Rev, page.Header.Revision)
		}
		if err := visit(page.KVs); err != nil || !page.More || len(page.KVs) == 0 {
			return err
		}
		r.Start = page.KVs[len(page.KVs)-1].Key + "\x00"
	}
}

// Each is like [Range.Pages], but calls visit with each key.
func (r Range) Each(ctx context.Context, s Store, visit func(sdk.KV)) error {
	return r.Pages(ctx, s, func(kvs []sdk.KV) error {
		for _, kv := range kvs {
			visit(kv)
		}
		return nil
	})
}

func (r Range) get(ctx context.Context, s Store) (sdk.GetResult, error) {
	if r.Timeout != 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, r.Timeout)
		defer cancel()
	}
	rev := cmp.Or(r.Rev, new(int64))
	return s.Get(ctx, r.Start, sdk.WithRange(r.End), sdk.WithLimit(r.Limit), sdk.WithRev(*rev))
}
