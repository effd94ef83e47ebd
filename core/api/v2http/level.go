package v2http

import (
	"cmp"
	"context"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/base/onelevel"
	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/internal/base/txnnest"
	"github.com/musterhq/muster/internal/limit/budget/grpcbudget"
)

// A nodeRead is what a get has read at one revision. Its ranges are encoded RangeResponses.
type nodeRead struct {
	at    *pb.ResponseHeader
	own   pbwire.Scattered   // the path itself
	below []pbwire.Scattered // the parts of the directory
}

// readNode reads a path and the keys below it. Unless the request is recursive, the oldest key of a
// large subdirectory stands for its contents, because the listing shows only that key's index.
func (h *Handler) readNode(ctx context.Context, r *request) (nodeRead, error) {
	whole := onelevel.Part{Key: dirKey(r.path), End: dirEnd(r.path)}
	if !r.recursive && h.cfg.Peek != nil {
		for parts := h.splitDir(whole); len(parts) > 1; {
			n, err := h.readParts(ctx, r, parts)
			if err != nil {
				break // the parts may exceed the cluster's limits, or their revision may be compacted
			}
			if !dropInvalidOldest(parts, n.below) {
				return n, nil
			}
		}
	}
	return h.readParts(ctx, r, []onelevel.Part{whole})
}

// splitDir divides a directory around its large subdirectories.
func (h *Handler) splitDir(whole onelevel.Part) []onelevel.Part {
	const firstPage, peekCost = 64, 4
	next := func(from string, limit int64) (onelevel.Page, bool) { return h.cfg.Peek(from, whole.End, limit), true }
	level := onelevel.Level{Prefix: whole.Key, Separator: "/", RequestCost: peekCost}
	return level.Split(whole, h.cfg.Peek(whole.Key, whole.End, firstPage), next)
}

// dropInvalidOldest marks a subdirectory to be read in full if its oldest key is not a valid path,
// and so does not count. It reports whether there is such a subdirectory.
func dropInvalidOldest(parts []onelevel.Part, reads []pbwire.Scattered) (dropped bool) {
	for i, part := range parts {
		if !part.InFolder {
			continue
		}
		oldest, _ := first(reads[i], kvsField) // newListing reports a malformed reply
		key, _ := first(oldest.Content, keyField)
		if _, _, ok := pathOf(key.Content.Bytes()); !ok {
			parts[i].InFolder, dropped = false, true
		}
	}
	return dropped
}

// readParts reads a path and the parts of its directory at one revision.
func (h *Handler) readParts(ctx context.Context, r *request, parts []onelevel.Part) (n nodeRead, _ error) {
	reads := []*pb.RangeRequest{{Key: []byte(r.path)}}
	for _, part := range parts {
		read := &pb.RangeRequest{Key: []byte(part.Key), RangeEnd: []byte(part.End)}
		if part.InFolder {
			read.Limit, read.KeysOnly = 1, true
			read.SortTarget, read.SortOrder = pb.RangeRequest_CREATE, pb.RangeRequest_ASCEND
		}
		reads = append(reads, read)
	}

	var ranges []pbwire.Scattered
	for chunk := range slices.Chunk(reads, onelevel.PartsPerTxn) {
		var reply grpcbudget.Undecoded
		_, err := h.kv.Txn(ctx, readTxn(chunk, n.at.GetRevision(), !r.quorum), callSize, reply.CallOption())
		if err != nil {
			return n, err
		}
		if ranges, err = appendRanges(ranges, reply.Reply); err != nil {
			return n, err
		}
		if n.at == nil {
			n.at = new(pb.ResponseHeader)
			header, err := first(reply.Reply, headerField)
			if err := cmp.Or(err, proto.Unmarshal(header.Content.Bytes(), n.at)); err != nil {
				return n, err
			}
		}
	}
	n.own, n.below = ranges[0], ranges[1:]
	return n, nil
}

// readTxn returns the transaction that makes the reads at a revision, or at the current one for 0.
func readTxn(reads []*pb.RangeRequest, revision int64, serializable bool) *pb.TxnRequest {
	ops := make([]*pb.RequestOp, len(reads))
	for i, read := range reads {
		read.Revision, read.Serializable = revision, serializable
		ops[i] = &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: read}}
	}
	return &pb.TxnRequest{Success: txnnest.Nest(ops, func(group []*pb.RequestOp) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Success: group}}}
	})}
}

// appendRanges appends the RangeResponses in a TxnResponse, including those of nested transactions.
func appendRanges(ranges []pbwire.Scattered, txn pbwire.Scattered) ([]pbwire.Scattered, error) {
	for op, err := range txn.Fields(responsesField) {
		read, readErr := first(op.Content, rangeField)
		nested, nestedErr := first(op.Content, txnField)
		switch err = cmp.Or(err, readErr, nestedErr); {
		case err != nil:
		case nested.Whole.Len() > 0:
			ranges, err = appendRanges(ranges, nested.Content)
		default:
			ranges = append(ranges, read.Content)
		}
		if err != nil {
			return nil, err
		}
	}
	return ranges, nil
}
