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

const maxPlaces = 20000

// ErrLongLine means that a name has too many keys below it to be read as a lock.
var ErrLongLine = errors.New("it has more than " + strconv.Itoa(maxPlaces) + " keys below it, so it is not read as a lock")

// ParsePlace recognises the key of a holder or waiter by its own lease, and returns the lock's name. etcd's clients name such a key
// NAME/LEASE. Muster's recipes name it NAME/LEASE-RANDOM, with read/ or write/ before the lease in a read-write lock.
func ParsePlace(key string, lease int64) (name string, etcd, ok bool) {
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

// PlaceInLine is [ParsePlace] for a record of a known line. It also recognises a waiter's key that
// is parked on another lease than the one in its name.
func PlaceInLine(r mvcc.Record) (etcd, ok bool) {
	key := string(r.Key())
	_, etcd, ok = ParsePlace(key, waitkey.Owner(key))
	return etcd && r.Lease() != 0, ok && r.Lease() != 0
}

// Line is the holders and waiters of a lock, an election or a semaphore. Every key below the name counts, as it does for the recipes:
// a stray key there blocks the lock.
type Line struct {
	Name   string
	Places []mvcc.Record // in the order of arrival
	Limit  int           // the number stored under the name itself, which a semaphore has
}

// LineKeys is the range that a line's places are in.
func LineKeys(name string) interval.Range { return interval.Prefix([]byte(name + "/")) }

// ReadLine reads a line.
func ReadLine(at *mvcc.Moment, name string, readable func(interval.Range) bool) (*Line, error) {
	l := &Line{Name: name}
	if at.Count(LineKeys(name)) > maxPlaces {
		return l, ErrLongLine
	}
	l.Places = slices.SortedStableFunc(at.Live(LineKeys(name)), func(a, b mvcc.Record) int { return cmp.Compare(a.CreateRevision(), b.CreateRevision()) })
	if readable(interval.Point([]byte(name))) {
		l.Limit = number(at.Get([]byte(name)))
	}
	return l, nil
}

// number is a record's value as a positive number, or 0.
func number(r mvcc.Record) int {
	n, err := strconv.ParseUint(string(r.Value()), 10, 31)
	if err != nil {
		return 0
	}
	return int(n)
}

// Mode is "read" or "write" for a place in a read-write lock, and otherwise empty.
func (l *Line) Mode(place mvcc.Record) string {
	if lane, _, ok := strings.Cut(string(place.Key()[len(l.Name)+1:]), "/"); ok && (lane == "read" || lane == "write") {
		return lane
	}
	return ""
}

// Kind is what the keys suggest that the line is: lock, rwlock, semaphore or election.
func (l *Line) Kind() string {
	switch {
	case len(l.Places) == 0:
	case l.Mode(l.Places[0]) != "":
		return "rwlock"
	case l.Limit > 0 && number(l.Places[0]) > 0:
		return "semaphore"
	case len(l.Places[0].Value()) > 0:
		return "election"
	}
	return "lock"
}

// Holders is how many of the first places hold the lock. The others wait.
func (l *Line) Holders() int {
	semaphore, left := l.Kind() == "semaphore", l.Limit
	for i, p := range l.Places {
		if !semaphore && l.Mode(p) != "read" {
			return max(i, 1)
		}
		if left -= number(p); semaphore && left < 0 {
			return i
		}
	}
	return len(l.Places)
}
