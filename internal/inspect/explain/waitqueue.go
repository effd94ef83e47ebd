package explain

import (
	"cmp"
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/interval"
	"github.com/musterhq/muster/internal/waitkey"
)

const maxWaiters = 20000

// ErrLongLine is returned if a name has too many keys under it to be read as a lock.
var ErrLongLine = errors.New("it has more than " + strconv.Itoa(maxWaiters) + " keys below it, so it is not read as a lock")

// ParseWaiterKey reports whether key is the key of a lock holder or waiter with the given lease,
// and returns the lock's name. etcd's clients use NAME/LEASE. Muster's recipes use
// NAME/LEASE-RANDOM, with read/ or write/ before the lease in a read-write lock.
func ParseWaiterKey(key string, lease int64) (name string, etcd, ok bool) {
	const random = 16
	var buf [17]byte
	id := strconv.AppendInt(buf[:0], lease, 16)
	slash := strings.LastIndexByte(key, '/')
	rest, ok := strings.CutPrefix(key[slash+1:], string(id))
	if !ok || slash < 0 || lease == 0 {
		return "", false, false
	}
	if name = key[:slash]; rest == "" {
		return name, true, true
	}
	if above, reads := strings.CutSuffix(name, "/read"); reads {
		name = above
	} else {
		name = strings.TrimSuffix(name, "/write")
	}
	return name, false, len(rest) == 1+random && rest[0] == '-'
}

// IsWaiterRecord is like [ParseWaiterKey], for a record that is already known to be in a wait
// queue. It also recognizes a key that is attached to a different lease than the one in the key's
// name.
func IsWaiterRecord(r mvcc.Record) (etcd, ok bool) {
	key := string(r.Key())
	_, etcd, ok = ParseWaiterKey(key, waitkey.Owner(key))
	return etcd && r.Lease() != 0, ok && r.Lease() != 0
}

// A WaitQueue lists the holders and waiters of a lock, an election or a semaphore. As in the
// recipes, every key under the name counts as a holder or waiter, so an unrelated key there blocks
// the lock.
type WaitQueue struct {
	Name   string
	Places []mvcc.Record // in the order of arrival
	Limit  int           // a semaphore's limit, which is stored in the key l.Name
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
	return l, nil
}

// intValue returns a record's value as a positive integer, or 0.
func intValue(r mvcc.Record) int {
	n, err := strconv.ParseUint(string(r.Value()), 10, 31)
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
