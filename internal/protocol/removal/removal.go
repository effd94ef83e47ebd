// Package removal tells the accidental removal of an instance from a deregistration.
//
// The cause of a removal is stored as the origin of the deletion (see core/machine.Origin), so the
// leader and every watcher read it from the same event. It needs no put, and so works in a full
// store. A registrar states the cause of its own removals with [Cause.State]. A member marks the
// deletes that bypass the registry's API with [MarkDelete] and [MarkTxn]. A deletion without a mark
// is a deregistration.
package removal

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/musterhq/muster/internal/base/pbwire"
)

// A Cause says why an instance's key was deleted.
type Cause uint8

// The causes. Their numbers are stored, so add new values only at the end.
const (
	Deregistered Cause = iota
	LeaseEnded         // the lease expired or was revoked
	KeyDeleted         // a client deleted the key by its name
	RangeDeleted       // a client deleted a range of keys
	ChecksFailed       // a check was critical for as long as deregister_after allows
	Crashed            // a container, or the command of `muster registrar run`, failed
)

// IsCleanExit reports whether an exit code means success, or an end by SIGINT or SIGTERM.
// Terminals, service managers and container engines may send those signals without a registrar's
// knowledge.
func IsCleanExit(code int) bool { return code == 0 || code == 130 || code == 143 }

// IsAccident reports whether nobody meant to remove an instance that has the given epoch and was
// not draining. A record without an epoch has no registrar, so deleting its key is a way to
// deregister it.
func (c Cause) IsAccident(epoch uint64) bool {
	return c != Deregistered && (c != KeyDeleted || epoch != 0)
}

// The layout of an origin. A cause is stored as a v2 delete whose directory is longer than any key,
// which every release reports to v2 watchers as the deletion of a single key.
const (
	kindMask       = 0xf
	originDelete   = 5
	originDeleteIf = 6
	originExpire   = 7
	causeShift     = 32
)

// OfOrigin returns the cause of a deletion that has the given origin.
func OfOrigin(origin int64) Cause {
	switch kind := origin & kindMask; {
	case kind == originExpire:
		return LeaseEnded
	case kind != originDelete && kind != originDeleteIf:
		return Deregistered
	case origin>>causeShift != 0:
		return Cause(origin >> causeShift) //nolint:gosec // an unknown cause counts as an accident
	case origin != kind:
		return RangeDeleted // a directory of the v2 API
	}
	return KeyDeleted
}

// OfEvent returns the cause of a deletion, given the key-value pair of its watch event.
func OfEvent(kv *mvccpb.KeyValue) Cause { return OfOrigin(pbwire.Origin(kv, pbwire.StoredOrigin)) }

// mark stores c in a request, unless the request already has an origin.
func (c Cause) mark(r *pb.DeleteRangeRequest) {
	if len(r.ProtoReflect().GetUnknown()) == 0 {
		pbwire.SetOrigin(r, int64(c)<<causeShift|originDelete)
	}
}
