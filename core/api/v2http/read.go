package v2http

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/limit/budget"
)

// get reads a node, including its children if it is a directory.
func (h *Handler) get(ctx context.Context, r *request) (*Event, *pb.ResponseHeader, error) {
	for {
		event, at, err := h.getOnce(ctx, r)
		timedOut := errors.Is(err, context.DeadlineExceeded) || status.Code(err) == codes.DeadlineExceeded
		if !timedOut || !budget.WaitsForRoom(ctx) {
			return event, at, err
		}
	}
}

func (h *Handler) getOnce(ctx context.Context, r *request) (*Event, *pb.ResponseHeader, error) {
	ctx, cancel := context.WithTimeout(ctx, h.cfg.Timeout)
	defer cancel()
	n, err := h.readNode(ctx, r)
	switch {
	case isRPCError(err, rpctypes.ErrGRPCPermissionDenied):
		return h.getValue(ctx, r)
	case err != nil:
		return nil, nil, err
	}
	if event, err := n.event(r, time.Now()); event != nil || err != nil {
		return event, n.at, err
	}
	s, err := h.readPathState(ctx, r.path, !r.quorum)
	switch {
	case err != nil:
		return nil, nil, err
	case s.target.isDir() || s.target.isFile():
		return h.get(ctx, r) // the node was created in the meantime
	}
	return nil, nil, s.missing()
}

// event returns the event for the request, or nil if there is no such node.
func (n nodeRead) event(r *request, now time.Time) (*Event, error) {
	isDir := r.path == "/"
	for _, part := range n.below {
		inside, err := first(part, kvsField)
		if err != nil {
			return nil, err
		}
		isDir = isDir || inside.Whole.Len() > 0
	}

	switch value, err := first(n.own, kvsField); {
	case err != nil:
		return nil, err
	case isDir:
		l, err := newListing(r.path, n.below, r.recursive, now)
		return &Event{Action: "get", listing: l}, err
	case value.Whole.Len() > 0:
		var kv mvccpb.KeyValue
		err := proto.Unmarshal(value.Content.Bytes(), &kv)
		return &Event{Action: "get", Node: fileNode(&kv, now)}, err
	}
	return nil, nil
}

// getValue is like get, for a caller that lacks permission to read the keys below the path.
func (h *Handler) getValue(ctx context.Context, r *request) (*Event, *pb.ResponseHeader, error) {
	s, err := h.readRestricted(ctx, r.path)
	switch {
	case err != nil:
		return nil, nil, err
	case s.target.isDir():
		return nil, nil, rpctypes.ErrGRPCPermissionDenied
	case s.target.file == nil:
		return nil, nil, s.missing()
	}
	return &Event{Action: "get", Node: fileNode(s.target.file, time.Now())}, s.header, nil
}
