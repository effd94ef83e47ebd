package keysync

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// PrepareRewrite checks that the caller may change the value of a key, which need not exist. It
// returns the operations that must accompany the put, so that the key keeps its Consul flags.
func (c Cluster) PrepareRewrite(ctx context.Context, old *mvccpb.KeyValue) (ops []*pb.RequestOp, _ error) {
	key := string(old.GetKey())
	if isConsulKey(key) {
		resp, err := c.get(ctx, &pb.RangeRequest{Key: []byte(flagsPrefix + key)})
		if err != nil && !isDenied(err) {
			return nil, err
		}
		for _, flags := range resp.GetKvs() {
			if flags.ModRevision == old.GetModRevision() {
				ops = append(ops, opPut(string(flags.Key), flags.Value))
			}
		}
	}

	// The cluster checks the permissions of a branch that does not run.
	_, err := c.txn(ctx, &pb.TxnRequest{Failure: append([]*pb.RequestOp{opDelete(old.GetKey(), nil)}, ops...)})
	return ops, err
}
