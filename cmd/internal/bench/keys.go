package bench

import (
	"math/rand/v2"
	"strings"
	"sync/atomic"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/base/pbwire"
)

// A keyspace is the set of keys that a load uses. Keys are zero-padded decimal numbers, so they are
// readable and sort numerically.
type keyspace struct {
	size       int // key size in bytes
	keys       int
	sequential bool
	next       atomic.Int64 // next sequential key, shared by all connections
}

func (k *keyspace) addFlags(f *pflag.FlagSet) {
	f.IntVar(&k.size, "key-size", 8, "key size in bytes")
	f.IntVar(&k.keys, "key-space-size", 100000, "number of different keys")
	f.BoolVar(&k.sequential, "sequential-keys", false, "cycle through the keys in order instead of choosing them randomly")
}

func (k *keyspace) validate() error {
	if k.keys < 1 || k.size < 1 || k.size > maxKey {
		return usagef("--key-size %d, --key-space-size %d: use at least one key, of 1 to %d bytes", k.size, k.keys, maxKey)
	}
	digits, most := 0, 1
	for most < k.keys {
		most *= 10
		digits++
	}
	if k.size < digits {
		return usagef("--key-size %d is too small for %d different keys: use %d or more", k.size, k.keys, digits)
	}
	return nil
}

// maxKey limits the key size, in bytes. The limit is far above any practical size.
const maxKey = 64 << 10

// SetKey writes n into key as zero-padded decimal digits.
func SetKey(key []byte, n int) {
	for i := len(key) - 1; i >= 0; i-- {
		key[i] = byte('0' + n%10)
		n /= 10
	}
}

// chooser returns a function that picks key numbers for one connection.
func (k *keyspace) chooser(seed uint64, conn int) func() int {
	if k.sequential {
		return func() int { return int((k.next.Add(1) - 1) % int64(k.keys)) }
	}
	rng := rand.New(rand.NewPCG(seed, uint64(conn)))
	return func() int { return rng.IntN(k.keys) }
}

// Field numbers of the etcd messages that are encoded by hand.
const (
	fieldKey      = 1
	fieldPutValue = 2
)

// PutRequest returns an encoded PutRequest with an all-zero key, and the offset of the key.
func PutRequest(keySize int, value []byte) (message []byte, keyAt int) {
	message = pbwire.AppendBytes(nil, fieldKey, []byte(strings.Repeat("0", keySize)))
	return pbwire.AppendBytes(message, fieldPutValue, value), len(message) - keySize
}

// RandomValue returns a random printable value of the given size in bytes.
func RandomValue(size int, seed uint64) []byte {
	rng := rand.New(rand.NewPCG(seed, 1<<63))
	b := make([]byte, size)
	for i := range b {
		b[i] = byte(' ' + rng.IntN(95))
	}
	return b
}
