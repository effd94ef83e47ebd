package keyspace

import (
	"bytes"

	"github.com/musterhq/muster/internal/base/lazyregexp"
)

// Class ranks writes by how much of the reserve they may use. The reserve is the space that members
// allow above the store's quota. It lets health failures, drains, lost hosts and vanished services
// be recorded, the locks of ended Consul sessions be freed, and queues be drained, while the store
// is full.
type Class uint8

const (
	// ClassNone is the class of ordinary writes, which stop at the quota.
	ClassNone Class = iota
	// ClassFailure is the class of the writes that delay a queue's item or make it a dead letter.
	// They add live data, so they stop before they can keep consumers from claiming. Their share is
	// more than the quarter at which an automatic compaction starts.
	ClassFailure
	// ClassConsumer is the class of the other writes that drain a queue. Both exist from feature
	// level 4.
	ClassConsumer
	// ClassRecord is the class of the leader's records of lost hosts, vanished services and freed
	// locks. They may use half of the reserve, so that a large outage leaves space for health
	// reports.
	ClassRecord
	// ClassStatus is the class of health reports, changes to registered instances and hosts, and
	// the cursors and locks of data centre links. These writes may use three quarters of the
	// reserve, so that flapping checks leave space for operators' writes.
	ClassStatus
	// ClassOperator is the class of overrides, their notes and their leases, and of the pauses of
	// queues. They may use the whole reserve.
	ClassOperator
)

// MaxReservePut is the maximum combined size of key and value for a put that uses the reserve.
const MaxReservePut = 64 << 10

// ReserveSize returns the size of the reserve above a quota.
func ReserveSize(quota int64) int64 { return max(quota/16, 1<<20) }

// Limit returns how many bytes of the reserve may be in use after a write of class c.
func (c Class) Limit(quota int64) int64 {
	switch c {
	case ClassFailure:
		return ReserveSize(quota) / 16 * 5
	case ClassConsumer:
		return ReserveSize(quota) / 16 * 7
	case ClassRecord:
		return ReserveSize(quota) / 2
	case ClassStatus:
		return ReserveSize(quota) / 4 * 3
	case ClassOperator:
		return ReserveSize(quota)
	}
	return 0
}

// ClassOfKey returns the class of a put to key. If overwriteOnly is true, the class applies only to
// a put that overwrites an existing key. A put that creates the key, such as a new registration, is
// then an ordinary write.
func ClassOfKey(key []byte) (c Class, overwriteOnly bool) {
	k, _ := kindOf(key)
	return k.Class, k.OverwriteOnly
}

// MaxRecord is the maximum combined size of key and value for a put of ClassRecord.
const MaxRecord = 4 << 10

// IsRecord reports whether a put is small enough for ClassRecord, and its kind is one that the
// leader sweeps. The class applies only if the put also has the form of the leader's sweep: it is
// in a nested transaction, and its user has the root role or authentication is off. Agents write
// the same keys, but must not create them from the reserve.
func IsRecord(key, value []byte) bool {
	k, _ := kindOf(key)
	return k.Swept && len(key)+len(value) <= MaxRecord
}

// IsFreeing reports whether a put is the lock record of a Consul key that has no holder. Under the
// same conditions as for IsRecord, such a put has ClassRecord. So have the puts that follow it in
// its transaction and keep their keys' values, with which the leader wakes the key's watchers.
func IsFreeing(key, value []byte) bool {
	return len(key)+len(value) <= MaxRecord && hasPrefix(key, ConsulLocks) && !bytes.Contains(value, []byte(`"session"`))
}

// ClassOfQueue returns the class of a put in a transaction of a queue. Producers also write below
// items/, which has no class.
func ClassOfQueue(key, value []byte, leased bool) Class {
	switch suffix := key[max(0, len(key)-maxItemSuffix):]; {
	case len(key)+len(value) > MaxReservePut:
	case leased && len(value) == 0 && isQueueToken(key), activeItem.Match(suffix):
		return ClassConsumer
	case failedItem.Match(suffix):
		return ClassFailure
	}
	return ClassNone
}

// QueuePause is the key under a queue's NAME/ that pauses it.
const QueuePause = "marks/paused"

// maxQueuePause is the maximum combined size of key and value for a pause that uses the reserve.
const maxQueuePause = 8 << 10

// IsQueuePause reports whether a put pauses a queue. From feature level 6, such a put has
// ClassOperator, in a full store if it is part of a transaction, and under a full prefix quota.
func IsQueuePause(key, value []byte) bool {
	return len(key)+len(value) <= maxQueuePause && bytes.HasSuffix(key, []byte("/"+QueuePause)) &&
		!hasPrefix(key, Registry)
}

const itemID = `[0-9a-f]{2}-[0-9a-f]{13}-[0-9a-f]{12}$`

// These expressions match the keys of items, after the queue's name.
var (
	activeItem = lazyregexp.New(`/(ready/|held/work/[^/]+/[^/]*)` + itemID)
	failedItem = lazyregexp.New(`/(dead/|held/time/[^/]+/)` + itemID)
)

const maxItemSuffix = 160

func isQueueToken(key []byte) bool {
	return containsAny(key, "/marks/", "/present/", "/waiting/", "/keepers/")
}

// reserveLeaseTag is the upper 32 bits of the lease IDs that may be granted from the reserve. A
// request to grant a lease names no key, so only the lease ID can distinguish the lease of an
// override or a session from any other.
const reserveLeaseTag = 0x6d757374

// ReserveLeaseID returns the nth lease ID that may be granted from the reserve.
func ReserveLeaseID(n uint32) int64 { return reserveLeaseTag<<32 | int64(n) }

// ClassOfLease returns the class of a request that grants a lease with the given ID.
func ClassOfLease(id int64) Class {
	if id>>32 == reserveLeaseTag {
		return ClassOperator
	}
	return ClassNone
}
