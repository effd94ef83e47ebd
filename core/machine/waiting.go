package machine

import (
	"bytes"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/interval"
	"github.com/musterhq/muster/internal/waitkey"
)

// waitingLevel is the feature level that introduced the rules of package waitkey. A client knows
// that the cluster has reached this level if the cluster has a history ID.
const waitingLevel = HistorySince

// endsWait reports whether a put only reattaches a waiting client's key to its owner's lease, whose
// ID is part of the key's name. Like a delete, such a put is admitted when the store is full. It
// cannot be repeated to fill the store further, because a full store rejects the put that would
// attach the key to another lease again.
func (m *Machine) endsWait(p *putRequest) bool {
	if m.level < waitingLevel || p.lease == 0 || len(p.key) > waitkey.MaxParked || waitkey.Owner(string(p.key)) != p.lease {
		return false
	}
	old, ok := m.get(p.key)
	return ok && old.Lease() != 0 && old.Lease() != p.lease && recordSize(old) <= waitkey.MaxParked &&
		(p.ignoreValue || bytes.Equal(p.value, old.Value()))
}

// onlyEndsWaits reports whether endsWait holds for the puts of all branches.
func (m *Machine) onlyEndsWaits(t *txnRequest) bool {
	all := true
	t.eachPut(func(p *putRequest) { all = all && m.endsWait(p) })
	return all
}

// isFull reports whether admit would reject a write.
func (m *Machine) isFull(cost int64) bool {
	return cost > 0 && (m.alarms.has(pb.AlarmType_NOSPACE) || m.settings.Quota >= 0 && m.used()+cost > m.settings.Quota)
}

var allMarks = interval.Prefix([]byte(waitkey.MarksPrefix))

// parseMark is like waitkey.Marked, but avoids copying keys that are not markers.
func parseMark(key []byte) (waitkey.Mark, bool) {
	if !bytes.HasPrefix(key, []byte(waitkey.MarksPrefix)) {
		return waitkey.Mark{}, false
	}
	return waitkey.Marked(string(key))
}

// markTarget returns the key that a waiter's marker refers to, if key is a marker and the cluster's
// level supports markers.
func (p Permit) markTarget(key []byte) ([]byte, bool) {
	mark, ok := parseMark(key)
	if !ok || p.level < waitingLevel {
		return nil, false
	}
	return []byte(mark.Key), true
}

// checkMarkPut rejects a put of a waiter's marker key that has a value, has no lease, or whose name
// identifies another user (see waitkey.Signature). The last check matters because members act with
// the permissions of the user that the marker names.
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

// checkWrite rejects a range that the user may not write. Writing a marker requires permission for
// the key that it refers to.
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
