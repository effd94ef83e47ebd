package lease

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/tidwall/btree"
)

// MaxTTL is the maximum TTL in seconds, as in etcd.
const MaxTTL = 9_000_000_000

// Errors returned by Table and Lessor.
var (
	ErrNotFound    = errors.New("lease not found")
	ErrExists      = errors.New("lease already exists")
	ErrTTLTooLarge = errors.New("too large lease TTL")
)

// Lease is one granted lease.
type Lease struct {
	ID        int64 // never 0
	TTL       int64 // seconds granted
	Remaining int64 // seconds left at the last TTL checkpoint, or 0 if there has been none
	Suspect   int64 // Unix time until which the expired lease is kept, or 0 if not suspect
}

// An attachment ties a key to a lease. The key is deleted when the lease ends.
type attachment struct {
	id  int64
	key string
}

// compareLeases orders leases by unsigned ID, which matches the order of their big-endian keys in a
// checkpoint. IDs chosen by servers are positive, so for them this is ordinary numeric order.
func compareLeases(a, b Lease) int { return cmp.Compare(uint64(a.ID), uint64(b.ID)) }

func compareAttachments(a, b attachment) int {
	if c := cmp.Compare(uint64(a.id), uint64(b.id)); c != 0 {
		return c
	}
	return strings.Compare(a.key, b.key)
}

// A Table holds the replicated lease state: all leases and their attached keys.
type Table struct {
	leases *btree.BTreeG[Lease]
	keys   *btree.BTreeG[attachment]
}

// NewTable returns an empty table.
func NewTable() *Table {
	return &Table{leases: newTree(compareLeases), keys: newTree(compareAttachments)}
}

// newTree returns a B-tree with half the library's default node size. Small nodes are cheaper here,
// because each node is copied the first time it is written after a call of Publish.
func newTree[T any](compare func(a, b T) int) *btree.BTreeG[T] {
	return btree.NewBTreeGOptions(func(a, b T) bool { return compare(a, b) < 0 }, btree.Options{Degree: 16, NoLocks: true})
}

// Grant adds a lease. The caller must already have raised ttl to the minimum TTL if it was lower.
func (t *Table) Grant(id, ttl int64) error {
	if id == 0 {
		return fmt.Errorf("%w: ID 0 is reserved", ErrNotFound)
	}
	if ttl > MaxTTL {
		return fmt.Errorf("%w: got %d seconds, but the maximum is %d", ErrTTLTooLarge, ttl, int64(MaxTTL))
	}
	if _, ok := t.Lookup(id); ok {
		return fmt.Errorf("%w: %016x", ErrExists, id)
	}
	t.leases.Set(Lease{ID: id, TTL: ttl})
	return nil
}

// Revoke removes a lease and returns its attached keys, sorted. The caller deletes the keys.
func (t *Table) Revoke(id int64) (keys [][]byte, err error) {
	if _, ok := t.leases.Delete(Lease{ID: id}); !ok {
		return nil, fmt.Errorf("%w: %016x", ErrNotFound, id)
	}
	keys = attachedTo(t.keys, id)
	for _, k := range keys {
		t.keys.Delete(attachment{id: id, key: string(k)})
	}
	return keys, nil
}

// Checkpoint records the remaining seconds of a lease, or clears them if remaining is 0.
func (t *Table) Checkpoint(id, remaining int64) error {
	l, ok := t.Lookup(id)
	if !ok {
		return fmt.Errorf("%w: %016x", ErrNotFound, id)
	}
	l.Remaining = remaining
	t.leases.Set(l)
	return nil
}

// Suspect marks an expired lease as suspect, so that it is kept until the given Unix time. If that
// time is 0, Suspect clears the mark.
func (t *Table) Suspect(id, until int64) {
	if l, ok := t.Lookup(id); ok {
		l.Suspect = until
		t.leases.Set(l)
	}
}

// Restore adds a lease that was read from a checkpoint.
func (t *Table) Restore(l Lease) error {
	if err := t.Grant(l.ID, l.TTL); err != nil {
		return err
	}
	t.leases.Set(l)
	return nil
}

// Attach attaches key to a lease. The caller must have checked that the lease exists.
func (t *Table) Attach(key []byte, id int64) { t.keys.Set(attachment{id: id, key: string(key)}) }

// Detach undoes Attach. It does nothing if key is not attached to the lease.
func (t *Table) Detach(key []byte, id int64) { t.keys.Delete(attachment{id: id, key: string(key)}) }

// Lookup returns the lease with the given ID.
func (t *Table) Lookup(id int64) (Lease, bool) { return t.leases.Get(Lease{ID: id}) }

// Any reports whether a lease other than except has an ID from first to last, which must be positive.
func (t *Table) Any(first, last, except int64) bool { return anyBetween(t.leases, first, last, except) }

// Len returns the number of leases.
func (t *Table) Len() int { return t.leases.Len() }

// Keys returns the keys attached to a lease, sorted.
func (t *Table) Keys(id int64) [][]byte { return attachedTo(t.keys, id) }

// Publish returns an immutable copy of the table in O(1) time.
func (t *Table) Publish() *TableView {
	return &TableView{leases: t.leases.Copy(), keys: t.keys.Copy()}
}

// TableView is an immutable Table.
type TableView struct {
	leases *btree.BTreeG[Lease]
	keys   *btree.BTreeG[attachment]
}

// Lookup returns the lease with the given ID.
func (v *TableView) Lookup(id int64) (Lease, bool) { return v.leases.Get(Lease{ID: id}) }

// Any is like [Table.Any].
func (v *TableView) Any(first, last, except int64) bool {
	return anyBetween(v.leases, first, last, except)
}

// Len returns the number of leases.
func (v *TableView) Len() int { return v.leases.Len() }

// Each calls yield for every lease, ordered by the unsigned value of the id.
func (v *TableView) Each(yield func(Lease) bool) { v.leases.Scan(yield) }

// Keys returns the keys attached to a lease, sorted.
func (v *TableView) Keys(id int64) [][]byte { return attachedTo(v.keys, id) }

// KeysExceed reports whether the keys attached to a lease take more than limit bytes, counting a
// slice header for each key.
func (v *TableView) KeysExceed(id int64, limit int) bool {
	const sliceHeader = 24
	v.keys.Ascend(attachment{id: id}, func(a attachment) bool {
		if a.id != id {
			return false
		}
		limit -= sliceHeader + len(a.key)
		return limit >= 0
	})
	return limit < 0
}

func anyBetween(leases *btree.BTreeG[Lease], first, last, except int64) (found bool) {
	leases.Ascend(Lease{ID: first}, func(l Lease) bool {
		found = l.ID != except && uint64(l.ID) <= uint64(last)
		return l.ID == except
	})
	return found
}

func attachedTo(all *btree.BTreeG[attachment], id int64) [][]byte {
	// Every renewal reads its lease's keys, so the copies share one allocation.
	names, size := make([]string, 0, 64), 0
	all.Ascend(attachment{id: id}, func(a attachment) bool {
		if a.id != id {
			return false
		}
		names, size = append(names, a.key), size+len(a.key)
		return true
	})
	if len(names) == 0 {
		return nil
	}
	keys, rest := make([][]byte, len(names)), make([]byte, size)
	for i, name := range names {
		n := copy(rest, name)
		keys[i], rest = rest[:n:n], rest[n:]
	}
	return keys
}
