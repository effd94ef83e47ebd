package keyspace

import "bytes"

// A prefix quota has a margin above its limit, like the reserve above the store's quota. Two kinds
// of write may use the margin: writes that record a failure or drain an instance, and writes that
// consumers need in order to empty a queue.

// The smallest margins of a prefix quota.
const (
	MinMarginBytes = 1 << 20
	MinMarginKeys  = 4096
)

// maxRecordGrowth limits the growth of an instance's record or a link's cursor in a write that may
// exceed the quota. It is enough for a change of state. A write that adds more, such as new
// metadata, counts as an ordinary write.
const maxRecordGrowth = 1 << 10

// Margin returns how far a write of class c may raise a prefix's usage above the amount given as
// base.
func (c Class) Margin(base, minMargin int64) int64 {
	quarter := max(2*base, minMargin) / 4
	switch c {
	case ClassStatus:
		return 3 * quarter
	case ClassOperator:
		return 4 * quarter
	}
	return 0
}

// Growth describes a put that adds a key or enlarges it.
type Growth struct {
	Key   []byte
	Bytes int64 // how many bytes the put adds to the key and value
	New   bool  // the key does not exist
	Token bool  // the key will have a lease and an empty value
}

// Class returns the put's class, which determines how far it may exceed a prefix quota. The
// function exists must report whether a key exists before the write. If the result "moved" is true,
// the class applies only if the same transaction deletes another key under the same quota.
func (g Growth) Class(exists func(key []byte) bool) (c Class, moved bool) {
	if g.Bytes > MaxReservePut {
		return ClassNone, false
	}
	k, path := kindOf(g.Key)
	switch {
	case k.OverwriteOnly && (g.New || g.Bytes > maxRecordGrowth):
		return ClassNone, false
	case k.OfInstance && !exists(append([]byte(Instances), k.instance(path)...)):
		return ClassNone, false
	case k.Class != ClassNone, hasPrefix(g.Key, Registry):
		return k.Class, false
	case g.Token && isQueueToken(g.Key):
		return ClassOperator, false
	case containsAny(g.Key, "/held/work/"):
		// Claiming a queue item gets a higher class than recording a failed attempt to process it.
		return ClassOperator, g.New
	case containsAny(g.Key, "/ready/", "/held/", "/dead/"):
		return ClassStatus, g.New
	}
	return ClassNone, false
}

func containsAny(key []byte, parts ...string) bool {
	for _, part := range parts {
		if bytes.Contains(key, []byte(part)) {
			return true
		}
	}
	return false
}
