package ctl

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/option"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/sdk"
)

// warningInterval is the time between the warnings of a watch that stays disconnected.
const warningInterval = time.Minute

// A watch presents the SDK's watch as the responses that etcdctl prints.
type watch struct {
	watchFlags
	key, end string
	exec     []string

	ask   chan struct{} // requests a progress notification
	asked atomic.Bool   // the next one must be printed
}

func (w *watch) requestProgress() {
	w.asked.Store(true)
	chanutil.Signal(w.ask)
}

func (w *watch) options() []sdk.Option {
	opts := []sdk.Option{sdk.WithRev(w.rev), sdk.WithProgressOn(w.ask)}
	if w.end != "" {
		opts = append(opts, sdk.WithRange(w.end))
	}
	if w.prevKV {
		opts = append(opts, sdk.WithPrevKV())
	}
	if w.progress {
		opts = append(opts, sdk.WithProgressNotify())
	}
	return opts
}

// run watches until ctx ends, the printer fails or the watch is canceled.
func (w *watch) run(ctx context.Context, show *watchPrinter) error {
	var warned time.Time
	var canceled *pb.WatchResponse // the SDK retries some cancellations
	hooks := option.Internal[sdk.Option](clientinfo.RequestOptions{
		OnCancel: func(resp *pb.WatchResponse) { canceled = resp },
		OnBreak: func(err error) {
			if (sdk.IsTransient(err) || status.Code(err) == codes.Unavailable) && time.Since(warned) > warningInterval {
				warned = time.Now()
				show.disconnected(err)
			}
		},
	})

	for batch, err := range show.v.client.Watch(ctx, w.key, append(w.options(), hooks)...) {
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case err != nil && canceled != nil:
			return show.response(ctx, w, canceled)
		case errors.Is(err, sdk.ErrCompacted):
			const reason = "the cluster was restored or replaced"
			return show.response(ctx, w, &pb.WatchResponse{Canceled: true, CancelReason: reason})
		case err != nil:
			return err
		}

		canceled, warned = nil, time.Time{}
		if batch.Progress && !w.asked.Swap(false) && !w.progress {
			continue
		}
		if err := show.response(ctx, w, responseOf(batch)); err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

func responseOf(b sdk.WatchBatch) *pb.WatchResponse {
	h := b.Header
	resp := &pb.WatchResponse{
		Header: &pb.ResponseHeader{
			ClusterId: h.ClusterID, MemberId: h.MemberID, Revision: h.Revision,
			RaftTerm: h.RaftTerm,
		},
	}
	for _, e := range b.Events {
		event := &mvccpb.Event{Kv: keyValueOf(&e.KV), PrevKv: keyValueOf(e.Prev)}
		if e.Type == sdk.Delete {
			event.Type = mvccpb.Event_DELETE
		}
		resp.Events = append(resp.Events, event)
	}
	return resp
}

func keyValueOf(kv *sdk.KV) *mvccpb.KeyValue {
	if kv == nil {
		return nil
	}
	return &mvccpb.KeyValue{
		Key: []byte(kv.Key), Value: kv.Value, Lease: kv.Lease,
		CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version,
	}
}
