package v2http

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/budget"
)

// get reads a node, and what lies in it if it is a directory.
func (h *Handler) get(ctx context.Context, r *request) (*Event, *pb.ResponseHeader, error) {
	for {
		event, at, err := h.getInTime(ctx, r)
		timedOut := errors.Is(err, context.DeadlineExceeded) || status.Code(err) == codes.DeadlineExceeded
		if !timedOut || !budget.WaitsForRoom(ctx) {
			return event, at, err
		}
	}
}

func (h *Handler) getInTime(ctx context.Context, r *request) (*Event, *pb.ResponseHeader, error) {
	ctx, cancel := context.WithTimeout(ctx, h.cfg.Timeout)
	defer cancel()
	own := &pb.RangeRequest{Key: []byte(r.path), Serializable: !r.quorum}
	below := &pb.RangeRequest{Key: []byte(dirKey(r.path)), RangeEnd: []byte(belowEnd(r.path)), Serializable: !r.quorum}
	got, err := h.kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{
		{Request: &pb.RequestOp_RequestRange{RequestRange: own}},
		{Request: &pb.RequestOp_RequestRange{RequestRange: below}},
	}}, callSize)
	switch {
	case is(err, rpctypes.ErrGRPCPermissionDenied):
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
	s, err := h.look(ctx, r.path, !r.quorum)
	switch {
	case err != nil:
		return nil, nil, err
	case s.own.isDir() || s.own.isFile():
		return h.get(ctx, r) // it has come meanwhile
	}
	return nil, nil, s.missing()
}

// getValue is get for a caller who may not read what lies in the node if that is a directory.
func (h *Handler) getValue(ctx context.Context, r *request) (*Event, *pb.ResponseHeader, error) {
	s, err := h.lookAround(ctx, r.path)
	switch {
	case err != nil:
		return nil, nil, err
	case s.own.isDir():
		return nil, nil, rpctypes.ErrGRPCPermissionDenied
	case s.own.file == nil:
		return nil, nil, s.missing()
	}
	return &Event{Action: "get", Node: fileNode(s.own.file, time.Now())}, s.at, nil
}
