package checkpoint

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// Names of the buckets that are used outside core/machine. That package defines the whole schema,
// which follows etcd's server/storage/schema.
const (
	BucketKey    = "key"
	BucketMeta   = "meta"
	BucketLease  = "lease"
	BucketMuster = "muster"
)

// MetaStorageVersion is the key in BucketMeta that holds the version of the schema, such as
// "3.6.0".
const MetaStorageVersion = "storageVersion"

// ErrSchema means that a stored key or value does not follow etcd's schema.
var ErrSchema = errors.New("not in etcd's schema")

// RevisionKeySize is the length of a key in the key bucket. A tombstone's key has one more byte.
const RevisionKeySize = 17

// ParseRevisionKey decodes a key of the key bucket: the big-endian main revision, '_', the
// big-endian sub-revision, and 't' for a tombstone.
func ParseRevisionKey(b []byte) (main, sub int64, tombstone bool, err error) {
	tombstone = len(b) == RevisionKeySize+1 && b[RevisionKeySize] == 't'
	if len(b) != RevisionKeySize && !tombstone || b[8] != '_' {
		return 0, 0, false, fmt.Errorf("%w: revision key %x", ErrSchema, b)
	}
	main, sub = int64(binary.BigEndian.Uint64(b)), int64(binary.BigEndian.Uint64(b[9:]))
	if main < 0 || sub < 0 {
		return 0, 0, false, fmt.Errorf("%w: negative revision %d, %d", ErrSchema, main, sub)
	}
	return main, sub, tombstone, nil
}
