// Package rangedigest defines the digest of a range of keys, with which a client proves that its copy
// equals the store without downloading the keys.
//
// A client sends the gRPC metadata [Key] with the value [Version] in a count-only Range call. The
// member returns the digest of the range in the response header of the same name. etcd and proxies
// return none.
package rangedigest

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"hash"
)

const (
	// Key is the name of the gRPC metadata that requests and carries a digest.
	Key = "muster-range-digest"
	// Version names the algorithm of [Digest].
	Version = "1"
)

// A Digest is the SHA-256 hash of a sequence of keys. It covers the values too, because a store that
// was rolled back can give the same revision to another value.
type Digest struct {
	hash hash.Hash
	buf  []byte
}

// New returns the digest of an empty range.
func New() *Digest { return &Digest{hash: sha256.New()} }

// Add adds the next key, in key order.
func (d *Digest) Add(key, value []byte, createRev, modRev, version, lease int64) {
	d.buf = d.buf[:0]
	for _, n := range [...]int64{int64(len(key)), int64(len(value)), createRev, modRev, version, lease} {
		d.buf = binary.AppendVarint(d.buf, n)
	}
	d.buf = append(d.buf, key...)
	d.hash.Write(d.buf)
	d.hash.Write(value)
}

// String returns the digest in the form that a member sends.
func (d *Digest) String() string { return hex.EncodeToString(d.hash.Sum(nil)) }
