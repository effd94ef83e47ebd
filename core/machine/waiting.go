package machine

import (
	"bytes"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/interval"
	"github.com/musterhq/muster/internal/waitkey"
)

// waitingLevel is the feature level that introduced the rules of package waitkey. Clients infer it
// from a known history.
const waitingLevel = HistorySince

// endsWait reports whether a put only moves a waiter's key to the lease that its name shows. Such a
// put passes in a full store, as a delete does. It cannot be repeated there, because moving the key
// away again is refused.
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

// isFull reports whether admit would refuse a write.
func (m *Machine) isFull(cost int64) bool {
	return cost > 0 && (m.alarms.has(pb.AlarmType_NOSPACE) || m.settings.Quota >= 0 && m.used()+cost > m.settings.Quota)
}

var allMarks = interval.Prefix([]byte(waitkey.MarksPrefix))

// parseMark is waitkey.Marked without a copy of the keys that are no marks.
func parseMark(key []byte) (waitkey.Mark, bool) {
	if !bytes.HasPrefix(key, []byte(waitkey.MarksPrefix)) {
		return waitkey.Mark{}, false
	}
	return waitkey.Marked(string(key))
}

// marked returns the key that a mark is about, if key is a mark and the cluster has their rules.
func (p Permit) marked(key []byte) ([]byte, bool) {
	mark, ok := parseMark(key)
	if !ok || p.level < waitingLevel {
		return nil, false
	}
	return []byte(mark.Key), true
}

// putMark refuses a mark that stores data, never expires, or is signed for another user, with whose
// permissions members would then act.
func (p Permit) putMark(r *putRequest) error {
	mark, ok := parseMark(r.key)
	if !ok || p.level < waitingLevel {
		return nil
	}
	if _, user, signed := mark.Signer(); len(r.value) > 0 || r.lease == 0 || signed && user != p.user {
		return auth.ErrPermissionDenied
	}
	return nil
}

// write refuses a range that the user may not write. A mark counts as the key that it is about.
func (p Permit) write(key, end []byte) error {
	if about, ok := p.marked(key); ok {
		if err := p.access.Write(about, nil); err != nil || len(end) == 0 {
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
		if about, ok := p.marked(r.Key()); ok {
			denied = p.access.Write(about, nil)
		}
		return denied == nil
	})
	if err != nil {
		return err
	}
	return denied
}

// compare refuses a comparison of keys that the user may not read. A reader of a key may compare
// the range of its marks.
func (p Permit) compare(c *comparison) error {
	if about, ok := p.marked(c.key); ok && bytes.HasSuffix(c.key, []byte("/")) {
		if end, _ := interval.Prefix(c.key).End(); end == string(c.end) {
			return p.access.Read(about, nil)
		}
	}
	return p.access.Read(c.key, c.end)
}
