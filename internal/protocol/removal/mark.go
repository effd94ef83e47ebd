package removal

import (
	"bytes"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/keyspace"
)

var (
	instancePrefix = []byte(keyspace.Instances)
	healthPrefix   = []byte(keyspace.Health)
	instances      = interval.Prefix(instancePrefix)
	instancesEnd   = []byte(strings.TrimSuffix(keyspace.Instances, "/") + "0")
)

// State adds c to a client's delete of an instance.
func (c Cause) State(r *pb.DeleteRangeRequest) {
	if c != Deregistered {
		c.mark(r)
	}
}

// A Store counts the keys in a range.
type Store interface {
	Entries(key, end []byte) (live, deleted int64)
}

// MarkDelete marks a delete that a member has received, if it can remove an instance. It leaves the
// requests to a store without instances as they are.
func MarkDelete(store Store, r *pb.DeleteRangeRequest) {
	if len(r.GetRangeEnd()) == 0 {
		if bytes.HasPrefix(r.GetKey(), instancePrefix) {
			KeyDeleted.mark(r)
		}
	} else if interval.Of(r.GetKey(), r.GetRangeEnd()).Overlaps(instances) {
		if live, _ := store.Entries(instancePrefix, instancesEnd); live > 0 {
			RangeDeleted.mark(r)
		}
	}
}

// MarkTxn calls MarkDelete for the deletes of a transaction that are not deregistrations.
func MarkTxn(store Store, r *pb.TxnRequest) {
	for _, ops := range [...][]*pb.RequestOp{r.GetSuccess(), r.GetFailure()} {
		for _, op := range ops {
			if nested := op.GetRequestTxn(); nested != nil {
				MarkTxn(store, nested)
			} else if d := op.GetRequestDeleteRange(); d != nil && !isDeregistration(d, ops) {
				MarkDelete(store, d)
			}
		}
	}
}

// isDeregistration reports whether d, which is one of ops, is part of a deregistration. Every
// release deregisters by deleting the instance's key and its health key by name, in one branch.
func isDeregistration(d *pb.DeleteRangeRequest, ops []*pb.RequestOp) bool {
	ref, isInstance := bytes.CutPrefix(d.GetKey(), instancePrefix)
	return isInstance && len(d.GetRangeEnd()) == 0 && slices.ContainsFunc(ops, func(op *pb.RequestOp) bool {
		other, isHealth := bytes.CutPrefix(op.GetRequestDeleteRange().GetKey(), healthPrefix)
		return isHealth && bytes.Equal(other, ref)
	})
}
