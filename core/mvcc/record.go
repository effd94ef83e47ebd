package mvcc

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/bits"
	"slices"
)

// A Record is one version of a key, encoded as an mvccpb.KeyValue so that it can be copied directly
// into a reply. A tombstone holds only the key and mod_revision. An optional origin follows etcd's
// fields; etcd clients ignore it.
//
// A Record aliases the store's memory and must not be modified. Copy it before retaining it for
// long, because even a small Record keeps its whole chunk of up to 1 MiB in memory.
//
// The encoding is canonical, like that of the protobuf encoder: fields are in ascending order,
// without duplicates or zero values. Equal versions therefore have equal bytes.
type Record []byte

// KV is a decoded Record. Key and Value alias it.
type KV struct {
	Key, Value                                  []byte
	CreateRevision, ModRevision, Version, Lease int64
	Origin                                      int64
}

// OriginField is the protobuf field number of the origin in a Record. etcd has no such field.
const OriginField = 15

// Wire tags of mvccpb.KeyValue: field number << 3 | wire type.
const (
	tagKey     = 1<<3 | 2
	tagCreate  = 2<<3 | 0
	tagMod     = 3<<3 | 0
	tagVersion = 4<<3 | 0
	tagValue   = 5<<3 | 2
	tagLease   = 6<<3 | 0
	tagOrigin  = OriginField<<3 | 0
)

// Key returns the key, which aliases r.
func (r Record) Key() []byte {
	if len(r) < 2 || r[0] != tagKey {
		return nil
	}
	if n := int(r[1]); n < 0x80 { // nearly every key is shorter than 128 bytes
		return r[2 : 2+n : 2+n]
	}
	n, w := binary.Uvarint(r[1:])
	return r[1+w : 1+w+int(n) : 1+w+int(n)]
}

// afterKey returns the fields that follow the key.
func (r Record) afterKey() []byte {
	if len(r) < 2 || r[0] != tagKey {
		return r
	}
	if n := int(r[1]); n < 0x80 {
		return r[2+n:]
	}
	n, w := binary.Uvarint(r[1:])
	return r[1+w+int(n):]
}

// WithoutValue returns r without its value and origin. The result aliases r unless r has both a
// value and a lease.
func (r Record) WithoutValue() Record {
	_, _, _, rest := r.revisions()
	head := r[:len(r)-len(rest)]
	value, rest := takeValue(rest)
	_, after := takeVarint(rest, tagLease)
	lease := rest[:len(rest)-len(after)]
	switch {
	case len(lease) == 0:
		return head
	case len(value) == 0:
		return r[:len(head)+len(lease)]
	}
	return slices.Concat(head, lease)
}

// takeVarint consumes the varint field with the given tag from the front of b, if present.
func takeVarint(b []byte, tag byte) (int64, []byte) {
	if len(b) == 0 || b[0] != tag {
		return 0, b
	}
	v, w := binary.Uvarint(b[1:])
	return int64(v), b[1+w:]
}

// revisions decodes the two revisions and the version, and returns the remaining fields.
func (r Record) revisions() (create, mod, version int64, rest []byte) {
	rest = r.afterKey()
	create, rest = takeVarint(rest, tagCreate)
	mod, rest = takeVarint(rest, tagMod)
	version, rest = takeVarint(rest, tagVersion)
	return create, mod, version, rest
}

// CreateRevision returns the revision that created the key, or 0 for a tombstone.
func (r Record) CreateRevision() int64 {
	c, _ := takeVarint(r.afterKey(), tagCreate)
	return c
}

// ModRevision returns the revision at which this version was written.
func (r Record) ModRevision() int64 {
	_, rest := takeVarint(r.afterKey(), tagCreate)
	m, _ := takeVarint(rest, tagMod)
	return m
}

// Version returns the number of puts since the key was created, or 0 for a tombstone.
func (r Record) Version() int64 {
	_, _, v, _ := r.revisions()
	return v
}

func takeValue(rest []byte) (value, after []byte) {
	if len(rest) == 0 || rest[0] != tagValue {
		return nil, rest
	}
	n, w := binary.Uvarint(rest[1:])
	end := 1 + w + int(n)
	return rest[1+w : end : end], rest[end:]
}

// Value returns the value, which aliases r, or nil if it is empty.
func (r Record) Value() []byte {
	_, _, _, rest := r.revisions()
	v, _ := takeValue(rest)
	return v
}

// Lease returns the ID of the lease that the key is attached to, or 0.
func (r Record) Lease() int64 {
	_, _, _, rest := r.revisions()
	_, rest = takeValue(rest)
	l, _ := takeVarint(rest, tagLease)
	return l
}

// Origin returns the origin that was set with Tx.SetOrigin, or 0.
func (r Record) Origin() int64 { return r.Decode().Origin }

// Decode returns all fields of r.
func (r Record) Decode() KV {
	kv := KV{Key: r.Key()}
	var rest []byte
	kv.CreateRevision, kv.ModRevision, kv.Version, rest = r.revisions()
	kv.Value, rest = takeValue(rest)
	kv.Lease, rest = takeVarint(rest, tagLease)
	kv.Origin, _ = takeVarint(rest, tagOrigin)
	return kv
}

func uvarintLen(x uint64) int { return (bits.Len64(x|1) + 6) / 7 }

func fieldLen(x int64) int {
	if x == 0 {
		return 0
	}
	return 1 + uvarintLen(uint64(x))
}

func bytesLen(b []byte) int {
	if len(b) == 0 {
		return 0
	}
	return 1 + uvarintLen(uint64(len(b))) + len(b)
}

// encodedLen returns the number of bytes that appendRecord appends.
func (kv *KV) encodedLen() int {
	return bytesLen(kv.Key) + fieldLen(kv.CreateRevision) + fieldLen(kv.ModRevision) + fieldLen(kv.Version) +
		bytesLen(kv.Value) + fieldLen(kv.Lease) + fieldLen(kv.Origin)
}

func appendField(b []byte, tag byte, x int64) []byte {
	if x == 0 {
		return b
	}
	return binary.AppendUvarint(append(b, tag), uint64(x))
}

func appendBytes(b []byte, tag byte, x []byte) []byte {
	if len(x) == 0 {
		return b
	}
	return append(binary.AppendUvarint(append(b, tag), uint64(len(x))), x...)
}

func appendRecord(b []byte, kv *KV) []byte {
	b = appendBytes(b, tagKey, kv.Key)
	b = appendField(b, tagCreate, kv.CreateRevision)
	b = appendField(b, tagMod, kv.ModRevision)
	b = appendField(b, tagVersion, kv.Version)
	b = appendBytes(b, tagValue, kv.Value)
	b = appendField(b, tagLease, kv.Lease)
	return appendField(b, tagOrigin, kv.Origin)
}

var errMalformed = errors.New("not an encoded mvccpb.KeyValue")

// decodeForeign decodes a KeyValue from another encoder, which may reorder fields or include zero
// values. It rejects unknown fields instead of dropping them.
func decodeForeign(b []byte) (KV, error) {
	var kv KV
	for len(b) > 0 {
		tag, w := binary.Uvarint(b)
		if w <= 0 {
			return KV{}, errMalformed
		}
		b = b[w:]
		x, w := binary.Uvarint(b)
		if w <= 0 {
			return KV{}, errMalformed
		}
		b = b[w:]
		switch tag {
		case tagKey, tagValue:
			if x > uint64(len(b)) {
				return KV{}, errMalformed
			}
			if tag == tagKey {
				kv.Key = b[:x:x]
			} else {
				kv.Value = b[:x:x]
			}
			b = b[x:]
		case tagCreate:
			kv.CreateRevision = int64(x)
		case tagMod:
			kv.ModRevision = int64(x)
		case tagVersion:
			kv.Version = int64(x)
		case tagLease:
			kv.Lease = int64(x)
		case tagOrigin:
			kv.Origin = int64(x)
		default:
			return KV{}, fmt.Errorf("%w: unknown field %d of wire type %d; a newer release is required to read this record", errMalformed, tag>>3, tag&7)
		}
	}
	return kv, nil
}
