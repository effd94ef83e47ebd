package machine

import (
	"bytes"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/pbwire"
)

// Origin says what a change was to clients of v2, who tell more kinds of them than v3 does. It is a
// field of a txn's puts and deletes and stands in the key's record, hence in events. It counts from level 2 on.
//
// The low four bits are one of the constants; above them stands, where a whole directory went, how
// long its path is: all keys in it begin with that.
type Origin int64

// The kinds of changes. Those of v3's clients have none, but for OriginExpire.
const (
	OriginSet Origin = iota + 1 // begins a new life of a key that exists
	OriginCreate
	OriginUpdate
	OriginSwap
	OriginDelete
	OriginDeleteIf
	OriginExpire        // the key's lease has ended
	OriginRefresh       // an update that nobody is told of
	OriginRefreshingSet // a set that nobody is told of

	originBits = 4
)

// In says that the directory went whose path has that length.
func (o Origin) In(pathLen int) Origin { return o | Origin(pathLen)<<originBits }

// Kind is the origin without the directory, PathLen the length of its path, 0 if none went.
func (o Origin) Kind() Origin { return o & (1<<originBits - 1) }

// PathLen is the length of the path of the directory that went, 0 if none did.
func (o Origin) PathLen() int { return int(o >> originBits) }

// originField is the number in PutRequest and DeleteRangeRequest of what etcd's don't have.
const originField = 100

// As marks what a put does, AsDelete what a delete does, before they go into a txn.
func (o Origin) As(r *pb.PutRequest) *pb.PutRequest { return marked(r, o) }

// AsDelete is As for a delete.
func (o Origin) AsDelete(r *pb.DeleteRangeRequest) *pb.DeleteRangeRequest { return marked(r, o) }

func marked[M proto.Message](r M, o Origin) M {
	b := protowire.AppendTag(nil, originField, protowire.VarintType)
	r.ProtoReflect().SetUnknown(protowire.AppendVarint(b, uint64(o)))
	return r
}

// OriginOf reads the origin of a change that an event tells of.
func OriginOf(kv *mvccpb.KeyValue) Origin { return originIn(kv, mvcc.OriginField) }

// originIn reads it from a message's field that etcd's messages don't have.
func originIn(m proto.Message, num protowire.Number) (o Origin) {
	for b := []byte(m.ProtoReflect().GetUnknown()); len(b) > 0; {
		f, rest, err := pbwire.Next(b)
		if err != nil {
			return 0
		}
		if f.Num == num && f.Type == protowire.VarintType {
			o = Origin(f.Uint)
		}
		b = rest
	}
	return o
}

// dirEnd is where the keys end that lie in a directory of v2; nil if the key isn't one.
func dirEnd(key []byte, o Origin) []byte {
	if o == 0 || len(key) < 2 || !bytes.HasSuffix(key, []byte("/")) {
		return nil
	}
	return append(bytes.Clone(key[:len(key)-1]), '/'+1)
}

// OriginsSince is the level from which on origins are noted. Below it they are skipped, so who sends one asks first.
const OriginsSince Level = 2

// knows tells whether origins count yet.
func (w *writeTx) knows(o Origin) bool { return o != 0 && w.m.level >= OriginsSince }

// store writes a key as its origin has it.
func (w *writeTx) store(key, value []byte, lease int64, o Origin) (prev mvcc.Record) {
	if !w.knows(o) {
		return w.Put(key, value, lease)
	}
	w.As(int64(o))
	defer w.As(0)
	if kind := o.Kind(); kind == OriginSet || kind == OriginRefreshingSet {
		return w.Renew(key, value, lease)
	}
	return w.Put(key, value, lease)
}

// expire deletes a key whose lease has ended, and if that was a directory of v2 all that lies in it.
func (w *writeTx) expire(key []byte) {
	o, end := OriginExpire, []byte(nil)
	if was, ok := w.Get(key); ok && w.knows(Origin(was.Origin())) {
		if end = dirEnd(key, Origin(was.Origin())); end != nil {
			o = o.In(len(key) - 1)
		}
	}
	w.deleteRange(key, end, o, nil)
}
