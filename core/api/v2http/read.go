package v2http

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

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
	own := &pb.RangeRequest{Key: []byte(r.path), Serializable: !r.quorum}
	below := &pb.RangeRequest{Key: []byte(dirKey(r.path)), RangeEnd: []byte(dirEnd(r.path)), Serializable: !r.quorum}
	got, err := h.kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{
		{Request: &pb.RequestOp_RequestRange{RequestRange: own}},
		{Request: &pb.RequestOp_RequestRange{RequestRange: below}},
	}}, callSize)
	switch {
	case isRPCError(err, rpctypes.ErrGRPCPermissionDenied):
		return h.getValue(ctx, r)
	case err != nil:
		return nil, nil, err
	}
	now := time.Now()
	value, inside := got.Responses[0].GetResponseRange().Kvs, got.Responses[1].GetResponseRange().Kvs
	switch {
	case len(inside) > 0 || r.path == "/":
		return &Event{Action: "get", Node: dirNode(r.path, inside, r.recursive, now)}, got.Header, nil
	case len(value) > 0:
		return &Event{Action: "get", Node: fileNode(value[0], now)}, got.Header, nil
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
