package machine

import (
	"time"

	"github.com/musterhq/muster/core/lease"
)

// MaxV2Depth is the maximum number of segments in a v2 path. Every ancestor is read and listed by
// its full path, so the cost grows with the square of the depth.
const MaxV2Depth = 128

// Each v2 node with a TTL has its own lease. The lease ID encodes the expiration time: it consists
// of a 15-bit marker, 40 bits of Unix time in 64ths of a second, and 8 bits that tell such leases
// apart. Any member can therefore compute a node's expiration, even after the node is deleted, and
// a listing does not have to ask the leader about each lease.
const (
	v2LeaseMark  = 0x7632 // "v2"
	v2TimeBits   = 40
	v2SerialBits = 8
	v2TimeUnit   = int64(time.Second / 64)
)

// V2Lease returns the ID of a lease for a v2 node that expires at end.
func V2Lease(end time.Time, serial uint8) int64 {
	units := (end.UnixNano() / v2TimeUnit) & (1<<v2TimeBits - 1)
	return v2LeaseMark<<(v2TimeBits+v2SerialBits) | units<<v2SerialBits | int64(serial)
}

// V2Expiration decodes the expiration from an ID made by V2Lease. ok is false for other leases,
// which v3 clients granted and may renew.
func V2Expiration(id int64) (end time.Time, ok bool) {
	if id>>(v2TimeBits+v2SerialBits) != v2LeaseMark {
		return time.Time{}, false
	}
	units := (id >> v2SerialBits) & (1<<v2TimeBits - 1)
	return time.Unix(0, units*v2TimeUnit).UTC(), true
}

// A V2Write is a put that recreates a node of etcd's v2 store.
type V2Write struct {
	Index      int64 // in the v2 store
	Key, Value string
	Origin     Origin
	Lease, TTL int64 // the first write with a lease grants it
}

// ImportV2 adds the nodes of a v2 store whose index is lastIndex. It is not a command: call it only
// on a state that has yet to be restored as a new cluster. writes must be sorted by index.
//
// Index i becomes the revision i + r - 1, where r is the current revision. A store without v3
// writes thus keeps its indices, and later in-order keys, which are named after their revision,
// sort after the imported ones. The revisions in between are empty but not compacted.
func (m *Machine) ImportV2(writes []V2Write, lastIndex int64) error {
	m.level = max(m.level, OriginsSince) // a directory's contents expire with it from this level
	offset := m.kv.Rev() - 1

	for len(writes) > 0 {
		index := writes[0].Index
		m.kv.Advance(offset + index - 1)
		w := m.begin()
		for ; len(writes) > 0 && writes[0].Index == index; writes = writes[1:] {
			if err := w.importV2(writes[0]); err != nil {
				w.commit()
				return err
			}
		}
		w.commit()
	}
	m.kv.Advance(offset + lastIndex)
	return nil
}

func (w *writeTx) importV2(v V2Write) error {
	if _, granted := w.m.leases.Lookup(v.Lease); v.Lease != 0 && !granted {
		ttl := max(v.TTL, w.m.settings.MinLeaseTTL)
		if err := w.m.leases.Grant(v.Lease, ttl); err != nil {
			return err
		}
		w.m.content.add(leaseDigest(lease.Lease{ID: v.Lease, TTL: ttl}))
	}
	w.put(&putRequest{key: []byte(v.Key), value: []byte(v.Value), lease: v.Lease, origin: v.Origin})
	return nil
}
