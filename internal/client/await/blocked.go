package await

import (
	"fmt"
	"strings"

	"github.com/musterhq/muster/internal/keyspace"
)

// Blocked is the error of a call that stopped waiting while another key, Key, was ahead of it in
// the queue.
type Blocked struct {
	Key string
	Err error
}

func (b *Blocked) Error() string { return fmt.Sprintf("%v (behind key %q)", b.Err, b.Key) }

func (b *Blocked) Unwrap() error { return b.Err }

// IsNested reports whether a key under the prefix of a lock or election belongs to a longer name.
// A key directly under NAME// does not: its client wrote the same name with a trailing slash.
func IsNested(prefix, key string) bool {
	return strings.LastIndexByte(strings.TrimPrefix(key, prefix), '/') > 0
}

// IsForeign reports whether a key under the prefix of a lock or election is not one of its holders or
// waiters. As in etcd, such a key blocks them anyway.
func IsForeign(prefix, key string) bool {
	return IsNested(prefix, key) || keyspace.WaiterLease(key) == 0
}
