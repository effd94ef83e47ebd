// Package reserve defines which writes may use the reserve, which is the space that members allow
// above the store's quota. The reserve lets health failures, drains, lost hosts and vanished
// services be recorded, the locks of ended Consul sessions be freed, and queues be drained, while
// the store is full.
//
// Members apply these rules to the replicated log from feature level 3 on. Changing a rule changes
// the result of old log entries, and therefore needs a new feature level.
package reserve

import (
	"bytes"
	"regexp"

	"github.com/musterhq/muster/internal/keyspace/consulkeys"
)

// Class ranks writes by how much of the reserve they may use.
type Class uint8

const (
	// None is the class of ordinary writes, which stop at the quota.
	None Class = iota
	// Failure is the class of the writes that delay a queue's item or make it a dead letter. They
	// add live data, so they stop before they can keep consumers from claiming. Their share is more
	// than the quarter at which an automatic compaction starts.
	Failure
	// Consumer is the class of the other writes that drain a queue. Both exist from feature level 4.
	Consumer
	// Record is the class of the leader's records of lost hosts, vanished services and freed locks.
	// They may use half of the reserve, so that a large outage leaves space for health reports.
	Record
	// Status is the class of health reports, changes to registered instances and hosts, and the
	// cursors and locks of data centre links. These writes may use three quarters of the reserve,
	// so that flapping checks leave space for operators' writes.
	Status
	// Operator is the class of overrides, their notes and their leases. They may use the whole
	// reserve.
	Operator
)

// MaxPut is the maximum combined size of key and value for a put that uses the reserve.
const MaxPut = 64 << 10

// Size returns the size of the reserve above a quota.
func Size(quota int64) int64 { return max(quota/16, 1<<20) }

// Limit returns how many bytes of the reserve may be in use after a write of class c.
func (c Class) Limit(quota int64) int64 {
	switch c {
	case Failure:
		return Size(quota) / 16 * 5
	case Consumer:
		return Size(quota) / 16 * 7
	case Record:
		return Size(quota) / 2
	case Status:
		return Size(quota) / 4 * 3
	case Operator:
		return Size(quota)
	}
	return 0
}

// OfKey returns the class of a put to key. If overwriteOnly is true, the class applies only to a
// put that overwrites an existing key. A put that creates the key, such as a new registration, is
// then an ordinary write.
func OfKey(key []byte) (c Class, overwriteOnly bool) {
	if path, ok := bytes.CutPrefix(key, []byte("/muster/far/")); ok {
		return ofCursor(path, 1)
	}
	if path, ok := bytes.CutPrefix(key, []byte("/muster/link/")); ok {
		if parts := bytes.Split(path, []byte("/")); len(parts) > 3 && string(parts[len(parts)-2]) == "lock" {
			return Status, false
		}
		return ofCursor(path, 3)
	}
	if bytes.HasPrefix(key, []byte("/muster/hosts/")) {
		return Status, true // an outdated record would confuse a lost host with one that has left
	}
	rest, inRegistry := bytes.CutPrefix(key, []byte("/muster/v1/"))
	kind, _, found := bytes.Cut(rest, []byte("/"))
	if !inRegistry || !found {
		return None, false
	}
	switch string(kind) {
	case "inst":
		return Status, true
	case "health", "held":
		return Status, false
	case "ovr", "ovr-node", "note", "note-node":
		return Operator, false
	}
	return None, false
}

// MaxRecord is the maximum combined size of key and value for a put of class Record.
const MaxRecord = 4 << 10

// IsRecord reports whether a put is small enough for class Record, and has one of the prefixes of
// package hostrecord. The class applies only if the put also has the form of the leader's sweep:
// it is in a nested transaction, and its user has the root role or authentication is off. Agents
// write the same keys, but must not create them from the reserve.
func IsRecord(key, value []byte) bool {
	return len(key)+len(value) <= MaxRecord && (bytes.HasPrefix(key, []byte("/muster/hosts/")) ||
		bytes.HasPrefix(key, []byte("/muster/v1/node/")) || bytes.HasPrefix(key, []byte("/muster/vanished/")))
}

// IsFreeing reports whether a put is the lock record of a Consul key that has no holder. Under the
// same conditions as for IsRecord, such a put has class Record. So have the puts that follow it in
// its transaction and keep their keys' values, with which the leader wakes the key's watchers.
func IsFreeing(key, value []byte) bool {
	return len(key)+len(value) <= MaxRecord && bytes.HasPrefix(key, []byte(consulkeys.Locks)) && !bytes.Contains(value, []byte(`"session"`))
}

// OfQueue returns the class of a put in a transaction of a queue. Producers also write below items/,
// which has no class.
func OfQueue(key, value []byte, leased bool) Class {
	switch suffix := key[max(0, len(key)-maxItemSuffix):]; {
	case len(key)+len(value) > MaxPut:
	case leased && len(value) == 0 && isQueueToken(key), activeItem.Match(suffix):
		return Consumer
	case failedItem.Match(suffix):
		return Failure
	}
	return None
}

const itemID = `[0-9a-f]{2}-[0-9a-f]{13}-[0-9a-f]{12}$`

// These expressions match the keys of items, after the queue's name.
var (
	activeItem = regexp.MustCompile(`/(ready/|held/work/[^/]+/[^/]*)` + itemID)
	failedItem = regexp.MustCompile(`/(dead/|held/time/[^/]+/)` + itemID)
)

const maxItemSuffix = 160

func isQueueToken(key []byte) bool {
	return containsAny(key, "/marks/", "/present/", "/waiting/", "/keepers/")
}

// ofCursor implements OfKey for the keys of data centre links. The argument depth is the number of
// path segments that precede "/cursor" in the key of a cursor.
func ofCursor(path []byte, depth int) (c Class, overwriteOnly bool) {
	if bytes.Count(path, []byte("/")) == depth && bytes.HasSuffix(path, []byte("/cursor")) {
		return Status, true
	}
	return None, false
}

// leaseTag is the upper 32 bits of the lease IDs that may be granted from the reserve. A request to
// grant a lease names no key, so only the lease ID can distinguish the lease of an override or a
// session from any other.
const leaseTag = 0x6d757374

// LeaseID returns the nth lease ID that may be granted from the reserve.
func LeaseID(n uint32) int64 { return leaseTag<<32 | int64(n) }

// OfLease returns the class of a request that grants a lease with the given ID.
func OfLease(id int64) Class {
	if id>>32 == leaseTag {
		return Operator
	}
	return None
}
