package machine

import (
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/protocol/sequence"
)

// An Append is turned into the puts and the deletion of a txn. Permissions, quotas and leases are
// then checked by the code that checks a txn. Package sequence describes the keys.

// AppendSince is the feature level that introduced Append.
const AppendSince Level = 6

// fenceClass determines how much of a prefix quota's margin fences may use.
const fenceClass = keyspace.ClassStatus

// position is a musterpb.SequencePosition.
type position struct{ revision, created, last int64 }

// appendRequest is a musterpb.AppendRequest; its slices alias the command.
type appendRequest struct {
	prefix                    []byte
	values                    [][]byte
	nonce                     uint32
	lease, maxCount, maxBytes int64
	since                     position
	fence                     bool
}

// parse decodes a request. It keeps no more values than it takes to exceed their limit.
func (r *appendRequest) parse(b []byte) error {
	for len(b) > 0 {
		f, rest, err := pbwire.Next(b)
		if err != nil {
			return err
		}
		switch {
		case f.Type == protowire.BytesType && f.Num == 1:
			r.prefix = f.Bytes
		case f.Type == protowire.BytesType && f.Num == 2 && len(r.values) <= sequence.MaxValues:
			r.values = append(r.values, f.Bytes)
		case f.Type == protowire.Fixed32Type && f.Num == 3:
			r.nonce, _ = protowire.ConsumeFixed32(b[len(b)-len(rest)-4:])
		case f.Type == protowire.BytesType && f.Num == 7:
			if err := parseInts(f.Bytes, &r.since.revision, &r.since.created, &r.since.last); err != nil {
				return err
			}
		case f.Type != protowire.VarintType:
		case f.Num == 4:
			r.lease = int64(f.Uint)
		case f.Num == 5:
			r.maxCount = int64(f.Uint)
		case f.Num == 6:
			r.maxBytes = int64(f.Uint)
		case f.Num == 8:
			r.fence = f.Uint != 0
		}
		b = rest
	}
	return nil
}

// checkAppend rejects a request that has no prefix, or too many values.
func checkAppend(prefix []byte, values int) error {
	if len(prefix) == 0 {
		return ErrEmptyKey
	}
	if !sequence.Fits(len(prefix), values) {
		return fmt.Errorf("%w: append at most %d values at once, and fewer under a very long prefix",
			ErrTooManyOps, sequence.MaxValues)
	}
	return nil
}

// checkTail returns an error unless the user may read and write the tail of a sequence. It comes
// before anything that depends on the state, so that other users learn nothing from an error.
func (p Permit) checkTail(key []byte) error {
	if p.access.All() {
		return nil
	}
	if err := p.Read(key, nil); err != nil {
		return err
	}
	return p.checkTarget(key, nil, false)
}

// appendRun holds the state of an executing Append. Its memory is reused.
type appendRun struct {
	appendRequest
	tail sequence.Tail
	text []byte // holds the keys and the tail's record
}

func (a *appendRun) reset() {
	const keepText, keepMarks = 64 << 10, 256
	clear(a.values)
	a.appendRequest, a.text = appendRequest{values: a.values[:0]}, a.text[:0]
	if cap(a.text) > keepText || cap(a.tail.Marks) > keepMarks {
		a.text, a.tail = nil, sequence.Tail{}
	}
}

// keep takes a.text with something appended, and returns the appended part.
func (a *appendRun) keep(text []byte) []byte {
	at := len(a.text)
	a.text = text
	return text[at:len(text):len(text)]
}

func (a *appendRun) named(name string) []byte {
	return a.keep(append(append(a.text, a.prefix...), name...))
}

func (a *appendRun) bound(number int64) []byte {
	return a.keep(sequence.AppendBound(a.text, a.prefix, number))
}

func (m *Machine) applyAppend(c *Encoded, want bool) ([]byte, error) {
	a := &m.appendRun
	defer a.reset()
	if err := a.parse(c.body()); err != nil {
		return nil, err
	}
	if err := checkAppend(a.prefix, len(a.values)); err != nil {
		return nil, err
	}
	tailKey, fenceKey := a.named(sequence.TailName), a.named(sequence.FenceName)
	p, err := m.permit(c)
	if err != nil {
		return nil, err
	}
	if err := p.checkTail(tailKey); err != nil {
		return nil, err
	}
	now, err := readPosition(m.kv, tailKey, &a.tail)
	if err != nil {
		return nil, err
	}

	appended := false
	switch {
	case a.since.isStale(now, m.kv, m.kv.Publish, tailKey, fenceKey):
	case a.fence:
		err = m.writeFence(c, p, a, fenceKey)
	case len(a.values) > 0:
		appended, err = true, m.writeValues(c, p, a, tailKey)
	}
	if err != nil || !want {
		return nil, err
	}

	now.revision, now.last = m.kv.Rev(), a.tail.Seq
	if appended && now.created == 0 {
		now.created = now.revision
	}
	b, at := pbwire.BeginMessage(pbwire.AppendBool(make([]byte, 0, 40), 1, appended), 2)
	b = pbwire.AppendInt(pbwire.AppendInt(pbwire.AppendInt(b, 1, now.revision), 2, now.created), 3, now.last)
	return pbwire.EndMessage(b, at), nil
}

// A latestReader reads the newest state of a store or a view.
type latestReader interface {
	Get(key []byte) (mvcc.Record, bool)
	Rev() int64
}

// readPosition returns the position of a sequence, and stores its tail in t.
func readPosition(state latestReader, tailKey []byte, t *sequence.Tail) (position, error) {
	r, ok := state.Get(tailKey)
	if !ok {
		*t = sequence.Tail{Marks: t.Marks[:0]}
		return position{revision: state.Rev()}, nil
	}
	err := t.Parse(r.Value())
	return position{state.Rev(), r.CreateRevision(), t.Seq}, err
}

// isStale reports whether a request that was made at position p has no effect at position now. Once
// that is so it stays so, unless p is in the future or someone deletes only the fence.
func (p position) isStale(now position, state latestReader, view func() *mvcc.View, tailKey, fenceKey []byte) bool {
	if p.revision > now.revision || p.created != now.created {
		return true
	}
	if fence, ok := state.Get(fenceKey); ok && fence.ModRevision() > p.revision {
		return true
	}
	if p.created != 0 {
		return false
	}

	// Deleting the sequence must not revive a request that was made before the sequence existed.
	v := view()
	latest, err := v.At(0)
	if err != nil || p.revision < max(v.CompactRev(), 1) {
		return true
	}
	for _, key := range [...][]byte{tailKey, fenceKey} {
		for r := range latest.Versions(key) {
			if r.ModRevision() > p.revision {
				return true
			}
			break
		}
	}
	return false
}

// writeValues stores the request's values, trims older ones, and advances a.tail. Trimming may have to
// measure the values, so all checks that do not depend on it come first.
func (m *Machine) writeValues(c *Encoded, p Permit, a *appendRun, tailKey []byte) error {
	if m.alarms.has(pb.AlarmType_NOSPACE) {
		return ErrNoSpace
	}
	first, cut := a.tail.Seq+1, max(a.tail.Cut, 1)
	r := &m.txn
	r.reset()
	r.addPut(tailKey, nil, 0)
	trims := (a.maxCount > 0 || a.maxBytes > 0) && cut < first
	if trims {
		all := deleteRequest{key: a.bound(cut), end: a.bound(first)}
		r.success = append(r.success, operation{kind: opDelete, del: all})
	}
	for i, v := range a.values {
		r.addPut(a.keep(sequence.AppendKey(a.text, a.prefix, first+int64(i), a.nonce)), v, a.lease)
	}
	if !p.access.All() {
		if err := p.checkTxn(r); err != nil {
			return err
		}
	}
	if err := checkPutState(nil, m.leases, &putRequest{lease: a.lease}); err != nil {
		return err
	}

	if err := m.advanceTail(a); err != nil {
		return err
	}
	r.success[0].put.value = a.keep(a.tail.AppendTo(a.text))
	if a.tail.Cut > cut {
		r.success[1].del.end = a.bound(a.tail.Cut)
	} else if trims {
		r.success = slices.Delete(r.success, 1, 2)
	}
	if err := m.checkBuiltWrites(p, r); err != nil {
		return err
	}
	_, err := m.runTxn(r, c, false)
	return err
}

func (t *txnRequest) addPut(key, value []byte, lease int64) {
	t.success = append(t.success, operation{kind: opPut, put: putRequest{key: key, value: value, lease: lease}})
}

// checkBuiltWrites applies an agent's rules for values to a txn that the machine has built.
func (m *Machine) checkBuiltWrites(p Permit, r *txnRequest) error {
	if p.access.All() || p.access.Host() == nil {
		return nil
	}
	return m.checkHostWrites(p, p.access.Host(), r)
}

// writeFence makes all earlier requests stale. A client needs that to learn the outcome of a request
// that may have filled the store or a quota, so the fence may use the lowest share of the reserve
// and of the quota's margin.
//
// A user who may write the tail and all values needs no permission for the fence. It holds no data,
// and replaces none. The tail alone is not enough, since any key whose name ends like it would do.
func (m *Machine) writeFence(c *Encoded, p Permit, a *appendRun, key []byte) error {
	r := &m.txn
	r.reset()
	r.addPut(key, nil, 0)
	put := &r.success[0].put
	if !p.access.All() {
		err := p.checkPut(put)
		if err != nil && p.access.Write(a.bound(1), a.bound(sequence.MaxNumber+1)) == nil {
			err = p.checkMarkPut(put)
		}
		if err != nil {
			return err
		}
	}
	if err := m.checkBuiltWrites(p, r); err != nil {
		return err
	}
	old, exists := m.kv.Get(key)
	if exists && (len(old.Value()) > 0 || old.Lease() != 0) {
		return fmt.Errorf("%w: %q has a value or a lease", sequence.ErrUnrelated, key)
	}
	if i := m.quotas.find(key); i >= 0 && !exists {
		if err := m.quotas.list[i].admit(put.maxGrowth(), fenceClass, m.level); err != nil {
			return err
		}
	}
	cost := costPut(len(key), 0)
	if err := m.admit(cost, c.Member); err != nil && !m.drawReserve(cost, keyspace.ClassFailure) {
		return err
	}

	w := m.begin()
	w.put(put)
	w.commit()
	return nil
}
