package machine

import (
	"bytes"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/pbwire"
)

// An Origin records which action of etcd's v2 API made a change, because v2 distinguishes more
// actions than v3. It is an extra field of a txn's puts and deletes, and is stored in the key's
// record, so events carry it too. It is ignored below the feature level OriginsSince.
//
// The low four bits hold one of the constants below. If a whole directory was deleted, the higher
// bits hold the length of the directory's path, which is a prefix of every deleted key. The deletions
// of the registry's instances use those bits for their cause; see package removal. sdk.Update
// stamps a put with a random number in them, and no action.
type Origin int64

// The v2 actions. Changes by v3 clients have no action, except for OriginExpire and the marks of
// package removal.
const (
	OriginSet Origin = iota + 1 // resets the create revision of an existing key
	OriginCreate
	OriginUpdate
	OriginSwap
	OriginDelete
	OriginDeleteIf
	OriginExpire        // the key's lease has ended
	OriginRefresh       // an update that v2 watchers do not see
	OriginRefreshingSet // an OriginSet that v2 watchers do not see

	originBits = 4
)

// WithDir returns o marked as the deletion of a directory whose path has length pathLen.
func (o Origin) WithDir(pathLen int) Origin { return o | Origin(pathLen)<<originBits }

// Kind returns the action, without the path length.
func (o Origin) Kind() Origin { return o & (1<<originBits - 1) }

// PathLen returns the path length of the deleted directory, or 0 if there is none.
func (o Origin) PathLen() int { return int(o >> originBits) }

// MarkPut sets the origin of a put in a txn, and returns r.
func (o Origin) MarkPut(r *pb.PutRequest) *pb.PutRequest { return withOrigin(r, o) }

// MarkDelete sets the origin of a delete in a txn, and returns r.
func (o Origin) MarkDelete(r *pb.DeleteRangeRequest) *pb.DeleteRangeRequest { return withOrigin(r, o) }

func withOrigin[M proto.Message](r M, o Origin) M {
	pbwire.SetOrigin(r, int64(o))
	return r
}

// OriginOf returns the origin stored in an event's key-value pair.
func OriginOf(kv *mvccpb.KeyValue) Origin { return Origin(pbwire.Origin(kv, mvcc.OriginField)) }

// dirEnd returns the range end of a v2 directory's contents, or nil if key is not a directory.
func dirEnd(key []byte, o Origin) []byte {
	if o == 0 || !hasDirName(key) {
		return nil
	}
	return append(bytes.Clone(key[:len(key)-1]), '/'+1)
}

// hasDirName reports whether key has the form of a v2 directory's key.
func hasDirName(key []byte) bool { return len(key) >= 2 && key[len(key)-1] == '/' }

// OriginsSince is the feature level that introduced origins. A log that was written at a lower
// level is replayed without them.
const OriginsSince Level = 2

// recordsOrigin reports whether o is set and the cluster's level supports origins.
func (w *writeTx) recordsOrigin(o Origin) bool { return o != 0 && w.m.level >= OriginsSince }

// putWithOrigin writes a key with the semantics of the action o.
func (w *writeTx) putWithOrigin(key, value []byte, lease int64, o Origin) (prev mvcc.Record) {
	if !w.recordsOrigin(o) {
		return w.Put(key, value, lease)
	}
	w.SetOrigin(int64(o))
	defer w.SetOrigin(0)
	if kind := o.Kind(); kind == OriginSet || kind == OriginRefreshingSet {
		return w.Renew(key, value, lease)
	}
	return w.Put(key, value, lease)
}

// expire deletes a key whose lease has ended. For a v2 directory, it also deletes the contents.
func (w *writeTx) expire(key []byte) {
	o, end := OriginExpire, []byte(nil)
	if old, ok := w.Get(key); ok && w.recordsOrigin(Origin(old.Origin())) {
		if end = dirEnd(key, Origin(old.Origin())); end != nil {
			o = o.WithDir(len(key) - 1)
		}
	}
	w.deleteRange(key, end, o, nil)
}
