package explain

import (
	"bytes"
	"cmp"
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/keyspace"
)

const maxWaiters = 20000

// ErrLongLine is returned if there are too many keys under a name to interpret them as a lock's
// wait queue.
var ErrLongLine = errors.New("it has more than " + strconv.Itoa(maxWaiters) + " keys below it, so it is not read as a lock")

// ParseWaiterKey reports whether key belongs to a lock holder or waiter with the given lease, and
// returns the lock's name. The clients of etcd use keys of the form NAME/LEASE. Muster's recipes
// use NAME/LEASE-RANDOM; a read-write lock also has "read/" or "write/" before LEASE.
func ParseWaiterKey(key string, lease int64) (name string, etcd, ok bool) {
	const random = 16
	var buf [17]byte
	id := strconv.AppendInt(buf[:0], lease, 16)
	slash := strings.LastIndexByte(key, '/')
	rest, ok := strings.CutPrefix(key[slash+1:], string(id))
	if !ok || slash < 0 || lease == 0 {
		return "", false, false
	}
	name = key[:slash]
	if rest == "" {
		return name, true, true
	}
	if above, reads := strings.CutSuffix(name, "/read"); reads {
		name = above
	} else {
		name = strings.TrimSuffix(name, "/write")
	}
	return name, false, len(rest) == 1+random && rest[0] == '-'
}

// IsWaiterRecord is like [ParseWaiterKey], but takes a record that is already known to be in a wait
// queue. Unlike ParseWaiterKey, it accepts a key even if the key's lease differs from the lease ID
// in the key's name.
func IsWaiterRecord(r mvcc.Record) (etcd, ok bool) {
	key := string(r.Key())
	_, etcd, ok = ParseWaiterKey(key, keyspace.WaiterLease(key))
	return etcd && r.Lease() != 0, ok && r.Lease() != 0
}

// A WaitQueue lists the holders and waiters of a lock, an election or a semaphore. Every key under
// the prefix Name counts as a holder or waiter. The recipes count keys in the same way, so an
// unrelated key under that prefix blocks the lock.
type WaitQueue struct {
	Name   string
	Places []mvcc.Record // in the order of arrival
	Limit  int           // a semaphore's limit, read from the key that equals Name
	// Overrun is set if the holder is a job of "ctl lock --min-hold" that has outlasted that time.
	Overrun bool

	markers int64 // keys that are left out of Places; see keyspace.OverrunNonce and ExitMarker
}

// WaitQueueKeys returns the key range of the named wait queue.
func WaitQueueKeys(name string) interval.Range { return interval.Prefix([]byte(name + "/")) }

// ReadWaitQueue reads the named wait queue. It returns [ErrLongLine] and an empty queue if there
// are too many keys.
func ReadWaitQueue(at *mvcc.Moment, name string, readable func(interval.Range) bool) (*WaitQueue, error) {
	l := &WaitQueue{Name: name}
	if at.Count(WaitQueueKeys(name)) > maxWaiters {
		return l, ErrLongLine
	}
	l.Places = slices.SortedStableFunc(at.Live(WaitQueueKeys(name)), func(a, b mvcc.Record) int { return cmp.Compare(a.CreateRevision(), b.CreateRevision()) })
	if readable(interval.Point([]byte(name))) {
		l.Limit = intValue(at.Get([]byte(name)))
	}
	l.dropOverrunMarker()
	l.dropExitMarkers()
	return l, nil
}

// dropOverrunMarker removes the holder's marker from Places, because it is not another client. A
// marker whose holder is gone stays, because it blocks the lock.
func (l *WaitQueue) dropOverrunMarker() {
	if len(l.Places) < 2 {
		return
	}

	marker := string(l.Places[0].Key()) + keyspace.OverrunNonce
	if i := slices.IndexFunc(l.Places, func(p mvcc.Record) bool { return string(p.Key()) == marker }); i > 0 {
		l.Places, l.markers = slices.Delete(l.Places, i, i+1), 1
		l.Overrun = l.Mode(l.Places[0]) == "" && !l.IsNested(l.Places[0])
	}
}

// Waiters returns the number of waiters, given the number of keys in [WaitQueueKeys]. It also works
// after [ErrLongLine].
func (l *WaitQueue) Waiters(keys int64) int64 { return keys - l.markers - int64(l.Holders()) }

// intValue returns a record's value as a positive integer, or 0.
func intValue(r mvcc.Record) int {
	n, err := strconv.ParseUint(string(bytes.TrimSpace(r.Value())), 10, 31)
	if err != nil {
		return 0
	}
	return int(n)
}

// Mode returns "read" or "write" for an entry of a read-write lock, and otherwise "".
func (l *WaitQueue) Mode(place mvcc.Record) string {
	if lane, _, ok := strings.Cut(string(place.Key()[len(l.Name)+1:]), "/"); ok && (lane == "read" || lane == "write") {
		return lane
	}
	return ""
}

// IsNested reports whether an entry belongs to a longer name. It blocks the others all the same.
// An entry directly under NAME// belongs to this name, written with a trailing slash.
func (l *WaitQueue) IsNested(place mvcc.Record) bool {
	return l.Mode(place) == "" && bytes.LastIndexByte(place.Key()[len(l.Name)+1:], '/') > 0
}

// Kind infers the recipe from the keys: "lock", "rwlock", "semaphore" or "election".
func (l *WaitQueue) Kind() string {
	switch {
	case len(l.Places) == 0:
	case l.Mode(l.Places[0]) != "":
		return "rwlock"
	case l.Limit > 0 && intValue(l.Places[0]) > 0:
		return "semaphore"
	case len(l.Places[0].Value()) > 0:
		return "election"
	}
	return "lock"
}

// Holders returns how many entries at the front of the queue hold the lock. The rest are waiters.
func (l *WaitQueue) Holders() int {
	semaphore, left := l.Kind() == "semaphore", l.Limit
	for i, p := range l.Places {
		if !semaphore && l.Mode(p) != "read" {
			return max(i, 1)
		}
		if left -= intValue(p); semaphore && left < 0 {
			return i
		}
	}
	return len(l.Places)
}
