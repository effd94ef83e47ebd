package machine

import (
	"bytes"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/keyspace"
)

// waitingLevel is the feature level that introduced the rules for waiters' keys and marks. History
// IDs were introduced at the same level. A client that sees a history ID therefore knows that these
// rules apply.
const waitingLevel = HistorySince

// endsWait reports whether a put does nothing but move a waiting client's key back to its owner's
// lease. The ID of that lease is part of the key's name.
//
// A full store accepts such a put, as it accepts a delete. Clients cannot fill the store further by
// repeating it: they would first have to move the key to another lease, which a full store rejects.
func (m *Machine) endsWait(p *putRequest) bool {
	if m.level < waitingLevel || p.lease == 0 || len(p.key) > keyspace.MaxParked || keyspace.WaiterLease(string(p.key)) != p.lease {
		return false
	}
	old, ok := m.get(p.key)
	return ok && old.Lease() != 0 && old.Lease() != p.lease && recordSize(old) <= keyspace.MaxParked &&
		(p.ignoreValue || bytes.Equal(p.value, old.Value()))
}

// onlyEndsWaits reports whether endsWait is true for every put in every branch of the txn.
func (m *Machine) onlyEndsWaits(t *txnRequest) bool {
	all := true
	t.eachPut(func(p *putRequest) { all = all && m.endsWait(p) })
	return all
}

// isFull reports whether the store has no room for a write of the given cost. The admit method
// would reject such a write.
func (m *Machine) isFull(cost int64) bool {
	return cost > 0 && (m.alarms.has(pb.AlarmType_NOSPACE) || m.settings.Quota >= 0 && m.used()+cost > m.settings.Quota)
}

var allMarks = interval.Prefix([]byte(keyspace.WaiterMarks))

// parseMark is like keyspace.ParseMark, but avoids copying keys that are not markers.
func parseMark(key []byte) (keyspace.Mark, bool) {
	if !bytes.HasPrefix(key, []byte(keyspace.WaiterMarks)) {
		return keyspace.Mark{}, false
	}
	return keyspace.ParseMark(string(key))
}

// markTarget returns the key that the given waiter's marker refers to. It returns false if the
// argument is not a marker key, or if the cluster's feature level does not support markers.
func (p Permit) markTarget(key []byte) ([]byte, bool) {
	mark, ok := parseMark(key)
	if !ok || p.level < waitingLevel {
		return nil, false
	}
	return []byte(mark.Key), true
}

// checkMarkPut validates a put of a waiter's marker key. The put must have a lease and an empty
// value. If the key's name identifies a user (see keyspace.MarkSignature), that user must be the
// caller, because members later act with that user's permissions.
func (p Permit) checkMarkPut(r *putRequest) error {
	mark, ok := parseMark(r.key)
	if !ok || p.level < waitingLevel {
		return nil
	}
	if _, user, signed := mark.Signer(); len(r.value) > 0 || r.lease == 0 || signed && user != p.user {
		return auth.ErrPermissionDenied
	}
	return nil
}

// checkWrite rejects a range that the user may not write. To write a waiter's marker key, the user
// needs write permission for the key that the marker refers to.
func (p Permit) checkWrite(key, end []byte) error {
	if target, ok := p.markTarget(key); ok {
		if err := p.access.Write(target, nil); err != nil || len(end) == 0 {
			return err
		}
	}
	if err := p.access.Write(key, end); err != nil || len(end) == 0 || p.level < waitingLevel {
		return err
	}
	marks := interval.Of(key, end).Intersect(allMarks)
	if marks.Empty() {
		return nil
	}
	var denied error
	limit, _ := marks.End()
	err := p.state.RangeEach(mvcc.RangeOptions{Key: []byte(marks.Begin()), End: []byte(limit)}, func(r mvcc.Record) bool {
		if target, ok := p.markTarget(r.Key()); ok {
			denied = p.access.Write(target, nil)
		}
		return denied == nil
	})
	if err != nil {
		return err
	}
	return denied
}

// checkCompare rejects a comparison of keys that the user may not read. A user who may read a key
// may also compare the marker keys of the clients waiting on that key.
func (p Permit) checkCompare(c *comparison) error {
	if target, ok := p.markTarget(c.key); ok && bytes.HasSuffix(c.key, []byte("/")) {
		if end, _ := interval.Prefix(c.key).End(); end == string(c.end) {
			return p.access.Read(target, nil)
		}
	}
	return p.access.Read(c.key, c.end)
}
