package etcdproxy

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/tidwall/btree"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// catchUpTimeout is how long a read waits for the local cache to catch up before the read is
// forwarded to the cluster.
const catchUpTimeout = 250 * time.Millisecond

type keyTree = btree.Map[string, *mvccpb.KeyValue]

// A prefixCopy is the local cache of one prefix. It implements cache.Mirror, and stores keys in the
// form that etcd's replies use.
type prefixCopy struct {
	prefix  string
	span    interval.Range
	feed    *cache.Feed
	view    atomic.Pointer[view]
	changed chan struct{} // signaled when keys have changed

	binding *binding.Binding
	// forbidden is set if the cluster has denied the agent's user access to the prefix. It is
	// cleared when the prefix is next loaded in full.
	forbidden atomic.Bool

	// The following fields are used only by the feed's goroutine.
	keys   *keyTree
	dirty  bool
	origin origin
}

// An origin identifies the cluster from which the cached keys were loaded.
type origin struct {
	id historyid.ID
	// ctx is canceled when the cluster is replaced, even if the members send no history ID. It
	// comes from Proxy.history.
	ctx context.Context
}

// view is an immutable snapshot of a prefix at one revision.
type view struct {
	rev      int64 // 0 until the prefix has been read
	written  int64 // an upper bound on the revision of the last change
	keys     *keyTree
	origin   origin
	outdated chan struct{} // closed when there is a newer view
}

func (c *prefixCopy) Begin(reset bool) {
	if reset {
		c.keys, c.dirty = new(keyTree), true
	}
}

func (c *prefixCopy) Apply(ev sdk.Event) {
	c.dirty = true
	kv := ev.KV
	if ev.Type == sdk.Delete {
		c.keys.Delete(kv.Key)
	} else {
		c.keys.Set(kv.Key, &mvccpb.KeyValue{
			Key: []byte(kv.Key), Value: kv.Value, CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version, Lease: kv.Lease,
		})
	}
}

func (c *prefixCopy) Commit(rev int64) {
	old := c.view.Load()
	v := &view{rev: rev, written: old.written, keys: old.keys, origin: c.origin, outdated: make(chan struct{})}
	if c.dirty {
		v.keys, v.written, c.dirty = c.keys.Copy(), rev, false
		chanutil.Signal(c.changed)
	}
	c.view.Store(v)
	close(old.outdated)
}

// ObserveHistory implements cache.HistoryObserver.
func (c *prefixCopy) ObserveHistory(history string, _ bool) {
	id, _ := historyid.Parse(history) // the feed passes only valid IDs
	c.origin = origin{id, c.binding.Current().Context()}
	c.forbidden.Store(false)
}

// Refused implements cache.Optional.
func (c *prefixCopy) Refused() { c.forbidden.Store(true) }

// isObsolete reports whether v was read before the cluster was restored or replaced.
func (c *prefixCopy) isObsolete(v *view) bool {
	return v.origin.ctx != nil && v.origin.ctx.Err() != nil || v.origin.id.Conflicts(c.binding.Current().History)
}

// waitForRevision returns a view at rev or later, or nil after catchUpTimeout.
func (c *prefixCopy) waitForRevision(ctx context.Context, rev int64) *view {
	v := c.view.Load()
	if v.rev >= rev {
		return v
	}
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	for ; v.rev < rev; v = c.view.Load() {
		c.feed.Ask()
		select {
		case <-v.outdated:
		case <-ctx.Done():
			return nil
		}
	}
	return v
}

// orders maps each sort target to its comparison function.
var orders = map[pb.RangeRequest_SortTarget]func(a, b *mvccpb.KeyValue) int{
	pb.RangeRequest_KEY:     func(a, b *mvccpb.KeyValue) int { return bytes.Compare(a.Key, b.Key) },
	pb.RangeRequest_VALUE:   func(a, b *mvccpb.KeyValue) int { return bytes.Compare(a.Value, b.Value) },
	pb.RangeRequest_VERSION: func(a, b *mvccpb.KeyValue) int { return cmp.Compare(a.Version, b.Version) },
	pb.RangeRequest_CREATE:  func(a, b *mvccpb.KeyValue) int { return cmp.Compare(a.CreateRevision, b.CreateRevision) },
	pb.RangeRequest_MOD:     func(a, b *mvccpb.KeyValue) int { return cmp.Compare(a.ModRevision, b.ModRevision) },
}

// evaluate executes a valid Range request on the snapshot, with the same result as on a member.
func (v *view) evaluate(r *pb.RangeRequest, header *pb.ResponseHeader) *pb.RangeResponse {
	within := func(rev, low, high int64) bool { return (low == 0 || rev >= low) && (high == 0 || rev <= high) }
	span, out := interval.Of(r.Key, r.RangeEnd), &pb.RangeResponse{Header: headerAt(header, v.rev)}
	v.keys.Ascend(span.Begin(), func(_ string, kv *mvccpb.KeyValue) bool {
		if !span.Contains(kv.Key) {
			return false
		}
		out.Count++
		if !r.CountOnly && within(kv.ModRevision, r.MinModRevision, r.MaxModRevision) && within(kv.CreateRevision, r.MinCreateRevision, r.MaxCreateRevision) {
			out.Kvs = append(out.Kvs, kv)
		}
		return true
	})
	order := orders[r.SortTarget]
	if r.SortOrder == pb.RangeRequest_DESCEND {
		slices.SortStableFunc(out.Kvs, func(a, b *mvccpb.KeyValue) int { return order(b, a) })
	} else if r.SortTarget != pb.RangeRequest_KEY {
		slices.SortStableFunc(out.Kvs, order)
	}
	if out.More = r.Limit > 0 && int64(len(out.Kvs)) > r.Limit; out.More {
		out.Kvs = out.Kvs[:r.Limit]
	}
	if r.KeysOnly {
		for i, kv := range out.Kvs {
			out.Kvs[i] = proto.CloneOf(kv)
			out.Kvs[i].Value = nil
		}
	}
	return out
}
