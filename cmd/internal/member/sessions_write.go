package member

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/consulstate"
)

// A reapChange is a transaction that replaces or deletes a session or a lock record, provided that
// the record is unchanged.
type reapChange struct {
	record string
	txn    *pb.TxnRequest
}

// maxChangeOps is the most operations that one reapChange adds to a transaction.
const maxChangeOps = 6

func deleteRecord(record string, rev int64) reapChange {
	return reapChange{record, &pb.TxnRequest{Compare: []*pb.Compare{modifiedAt(record, rev)}, Success: []*pb.RequestOp{opDelete(record)}}}
}

func putRecord(record string, rev int64, l consulstate.Lock) reapChange {
	put := opPut(&pb.PutRequest{Key: []byte(record), Value: consulstate.Encode(l)})
	return reapChange{record, &pb.TxnRequest{Compare: []*pb.Compare{modifiedAt(record, rev)}, Success: []*pb.RequestOp{put}}}
}

// freeKey returns the change that releases or deletes a key whose holder has ended, and starts the
// lock delay. l is the key's lock record, which has the revision rev.
//
// The change does not depend on the key's modification revision, so frequent writes of the key do
// not keep it from being made. The order of its puts matters to keyspace.IsFreeing.
func freeKey(v *machine.View, key string, rev int64, l consulstate.Lock) reapChange {
	record, flags := keyspace.ConsulLocks+key, keyspace.ConsulFlags+key
	next := consulstate.Lock{Create: l.Create}
	if l.Delay > 0 {
		next.Delay, next.Delayed = l.Delay, true
	}
	if !l.Delete {
		next.Index = l.Index
	}
	c := putRecord(record, rev, next)
	if l.Delete && !next.Delayed {
		c = deleteRecord(record, rev)
	}
	c.txn.Compare = append(c.txn.Compare, &pb.Compare{
		Key: []byte(key), Target: pb.Compare_CREATE, TargetUnion: &pb.Compare_CreateRevision{CreateRevision: l.Create},
	})
	if l.Delete {
		c.txn.Success = append(c.txn.Success, opDelete(key), opDelete(flags))
		return c
	}
	// Rewrite the key to wake its blocking queries. Flags count only if they have the key's
	// revision, so rewrite them too if they count.
	var flagsRev int64
	if r, ok := v.KV.Get([]byte(flags)); ok {
		flagsRev = r.ModRevision()
	}
	c.txn.Compare = append(c.txn.Compare, modifiedAt(flags, flagsRev))
	c.txn.Success = append(c.txn.Success, opRewrite(key))
	if r, ok := v.KV.Get([]byte(key)); ok && r.ModRevision() == flagsRev {
		without := c.txn.Success
		c.txn.Success = []*pb.RequestOp{opTxn(&pb.TxnRequest{
			Compare: []*pb.Compare{modifiedAt(key, flagsRev)},
			Success: []*pb.RequestOp{without[0], without[1], opRewrite(flags)},
			Failure: without,
		})}
	}
	return c
}

func modifiedAt(key string, rev int64) *pb.Compare {
	return &pb.Compare{Key: []byte(key), Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: rev}}
}

func opPut(p *pb.PutRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: p}}
}

// opRewrite gives a key a new revision, and keeps its value and its lease.
func opRewrite(key string) *pb.RequestOp {
	return opPut(&pb.PutRequest{Key: []byte(key), IgnoreValue: true, IgnoreLease: true})
}

func opDelete(key string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte(key)}}}
}

func opTxn(t *pb.TxnRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: t}}
}
