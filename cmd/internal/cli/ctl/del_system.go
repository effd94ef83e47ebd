package ctl

import (
	"fmt"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/cmd/internal/keysync"
	"github.com/musterhq/muster/internal/base/interval"
)

// isEtcdctl reports whether the program runs under the name etcdctl.
func (v *invocation) isEtcdctl() bool { return v.cmd.Root().Name() == "etcdctl" }

// aroundSystem returns a transaction that deletes the range of req except for Muster's own keys. It
// returns nil if req is to be sent as it is.
func (o *delFlags) aroundSystem(req *pb.DeleteRangeRequest, asEtcdctl bool) *pb.TxnRequest {
	begin := []byte(keysync.SystemPrefix)
	system, covered := interval.Prefix(begin), interval.Of(req.Key, req.RangeEnd)
	if asEtcdctl || o.system || !covered.Overlaps(system) || system.Covers(covered) {
		return nil
	}

	parts := &pb.TxnRequest{}
	for _, part := range []*pb.DeleteRangeRequest{
		{Key: req.Key, RangeEnd: begin, PrevKv: req.PrevKv},
		{Key: prefixEnd(begin), RangeEnd: req.RangeEnd, PrevKv: req.PrevKv},
	} {
		if !interval.Of(part.Key, part.RangeEnd).Empty() {
			op := &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: part}
			parts.Success = append(parts.Success, &pb.RequestOp{Request: op})
		}
	}
	return parts
}

// joinDeletes converts the response to a transaction from aroundSystem into that of one delete.
func joinDeletes(parts *pb.TxnResponse) *pb.DeleteRangeResponse {
	joined := &pb.DeleteRangeResponse{Header: parts.GetHeader()}
	for _, op := range parts.GetResponses() {
		part := op.GetResponseDeleteRange()
		joined.Deleted += part.GetDeleted()
		joined.PrevKvs = append(joined.PrevKvs, part.GetPrevKvs()...)
		if parts.GetHeader().GetRevision() == 0 { // as in a nested transaction
			joined.Header = part.GetHeader()
		}
	}
	return joined
}

func (v *invocation) noteSystemKept() {
	fmt.Fprintf(v.err, "Kept Muster's own keys under %s. To delete them too, add --%s to del.\n",
		keysync.SystemPrefix, systemFlag)
}

// warnIfSystem warns if a delete, which was executed at revision rev, covered any of Muster's own
// keys. It names the command that brings them back. o must have recorded the command's flags.
func (o *syncFlags) warnIfSystem(v *invocation, req *pb.DeleteRangeRequest, deleted, rev int64) {
	covered := interval.Of(req.Key, req.RangeEnd)
	if !covered.Overlaps(interval.Prefix([]byte(keysync.SystemPrefix))) {
		return
	}
	fmt.Fprintf(v.err, "Warning: this delete reaches into %s, where Muster keeps services, drains, maintenance and policies.\n", keysync.SystemPrefix)
	if deleted == 0 {
		return
	}
	// Undo takes a prefix, so find the longest one that includes the range and can be typed.
	prefix, _, _ := strings.Cut(string(req.Key), "\x00")
	for prefix != "" && !interval.Prefix([]byte(prefix)).Covers(covered) {
		prefix = prefix[:len(prefix)-1]
	}
	flags := []typedFlag{revisionFlag("to", rev-1), revisionFlag("until", rev), {systemFlag, "--" + systemFlag}}
	fmt.Fprintf(v.err, "To reverse it, run (without --yes for a preview):\n  %s\n", o.commandLine(v, "undo", prefix, flags, true))
}
