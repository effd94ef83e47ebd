package v2http

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// watch answers with the next event, or the first one from waitIndex on; a stream goes on with all that follow.
func (h *Handler) watch(w http.ResponseWriter, q *http.Request, r *request) {
	ctx, cancel := context.WithCancel(q.Context())
	defer cancel()
	// One range has the node itself and all that lies in it, in order, and a few of its neighbours.
	stream, got, err := h.follow(ctx, r, belowEnd(r.path))
	if status.Code(err) == codes.PermissionDenied && !r.recursive {
		stream, got, err = h.follow(ctx, r, "") // perhaps the value alone is open to the caller
	}
	if err == nil && r.waitIndex != 0 && h.cleared(ctx, int64(r.waitIndex)) {
		// The next response says from where on there are any.
		var why *pb.WatchResponse
		if why, err = stream.Recv(); err == nil {
			cause := fmt.Sprintf("the requested history has been cleared [%d/%d]", why.CompactRevision, r.waitIndex)
			err = refusal(codeCleared, cause, got.Header.GetRevision())
		}
	}
	if err != nil {
		toError(err).writeTo(w)
		return
	}
	h.counts.watchers.Add(1)
	defer h.counts.watchers.Add(-1)
	h.locate(w, got.Header)
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusOK)
	out, flush := json.NewEncoder(w), http.NewResponseController(w)
	for err = flush.Flush(); err == nil && !got.Canceled; got, err = stream.Recv() {
		now := time.Now()
		for _, ev := range translate(got.Events, now) {
			if !ev.visible(r.path, r.recursive) || ev.whole && !h.lookUp(ctx, ev, now) {
				continue
			}
			if err := out.Encode(ev); err != nil || !r.stream {
				return
			}
			if err := flush.Flush(); err != nil {
				return
			}
		}
	}
}

// follow begins to watch a node, and what comes after it up to end if there is one.
func (h *Handler) follow(ctx context.Context, r *request, end string) (pb.Watch_WatchClient, *pb.WatchResponse, error) {
	stream, err := h.events.Watch(ctx, callSize)
	if err != nil {
		return nil, nil, err
	}
	create := &pb.WatchCreateRequest{Key: []byte(r.path), RangeEnd: []byte(end), StartRevision: int64(r.waitIndex), PrevKv: true}
	if err := stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}); err != nil {
		return nil, nil, err
	}
	created, err := stream.Recv()
	if err == nil && created.Canceled {
		err = status.Error(codes.PermissionDenied, created.CancelReason)
	}
	return stream, created, err
}

// cleared tells whether the events of an index have been compacted away.
func (h *Handler) cleared(ctx context.Context, index int64) bool {
	_, err := h.ownKV.Range(inOwnName(ctx), &pb.RangeRequest{Key: []byte("/"), Revision: index, CountOnly: true, Serializable: true})
	return status.Convert(err).Message() == rpctypes.ErrCompacted.Error()
}

// lookUp adds to the event of a directory that went what it was like. It is false if the directory is still there.
func (h *Handler) lookUp(ctx context.Context, e *Event, now time.Time) bool {
	own := &pb.RangeRequest{Key: []byte(dirKey(e.Node.Key)), Revision: e.Node.Modified, Serializable: true}
	inside := &pb.RangeRequest{
		Key: own.Key, RangeEnd: []byte(belowEnd(e.Node.Key)), Revision: e.Node.Modified, Serializable: true,
		Limit: 1, KeysOnly: true, SortTarget: pb.RangeRequest_CREATE, SortOrder: pb.RangeRequest_ASCEND,
	}
	if e.check {
		if left, err := h.ownKV.Range(inOwnName(ctx), inside); err == nil && left.Count > 0 {
			return false
		}
	}
	own.Revision--
	inside.Revision--
	s := spot{path: e.Node.Key}
	if old, err := h.ownKV.Range(inOwnName(ctx), inside); err == nil && len(old.Kvs) > 0 {
		s.old = old.Kvs[0]
	}
	if mark, err := h.ownKV.Range(inOwnName(ctx), own); err == nil && len(mark.Kvs) > 0 {
		s.mark = mark.Kvs[0]
	}
	if s.old != nil { // else that is compacted away
		e.Prev = s.node(now)
		e.Node = e.Prev.remains(e.Node.Modified)
	}
	return true
}
