package fairshare

import (
	"container/list"
	"sync"
)

// Table is a bounded map whose entries belong to users. When it is full, it evicts the least
// recently used entry of the user with the most entries. It is safe for concurrent use.
type Table[K comparable, V any] struct {
	limit int

	mu      sync.Mutex
	clock   uint64
	entries map[K]*list.Element
	users   map[string]*list.List // lists of *entry, most recently used first
}

type entry[K comparable, V any] struct {
	key   K
	value V
	user  string
	used  uint64
}

// NewTable returns an empty table for at most limit entries.
func NewTable[K comparable, V any](limit int) *Table[K, V] {
	return &Table[K, V]{limit: limit, entries: map[K]*list.Element{}, users: map[string]*list.List{}}
}

// Get returns the value of a key, and marks it as used.
func (t *Table[K, V]) Get(key K) (value V, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	element := t.entries[key]
	if element == nil {
		return value, false
	}
	e := element.Value.(*entry[K, V])
	t.clock++
	e.used = t.clock
	t.users[e.user].MoveToFront(element)
	return e.value, true
}

// Peek returns the value of a key without marking it as used.
func (t *Table[K, V]) Peek(key K) (value V, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if element := t.entries[key]; element != nil {
		return element.Value.(*entry[K, V]).value, true
	}
	return value, false
}

// Contains reports whether the table has a key, without marking it as used.
func (t *Table[K, V]) Contains(key K) bool {
	_, ok := t.Peek(key)
	return ok
}

// All returns a copy of the table's contents.
func (t *Table[K, V]) All() map[K]V {
	t.mu.Lock()
	defer t.mu.Unlock()
	all := make(map[K]V, len(t.entries))
	for key, element := range t.entries {
		all[key] = element.Value.(*entry[K, V]).value
	}
	return all
}

// Add stores a value for a user, replacing any entry with the same key.
func (t *Table[K, V]) Add(user string, key K, value V) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.remove(key)
	if t.users[user] == nil {
		t.users[user] = list.New()
	}
	t.clock++
	t.entries[key] = t.users[user].PushFront(&entry[K, V]{key, value, user, t.clock})
	if len(t.entries) <= t.limit {
		return
	}
	var victim *entry[K, V]
	most := 0
	for _, entries := range t.users {
		if oldest := entries.Back().Value.(*entry[K, V]); entries.Len() > most || entries.Len() == most && oldest.used < victim.used {
			victim, most = oldest, entries.Len()
		}
	}
	t.remove(victim.key)
}

// Remove deletes a key.
func (t *Table[K, V]) Remove(key K) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.remove(key)
}

func (t *Table[K, V]) remove(key K) {
	element := t.entries[key]
	if element == nil {
		return
	}
	delete(t.entries, key)
	user := element.Value.(*entry[K, V]).user
	t.users[user].Remove(element)
	if t.users[user].Len() == 0 {
		delete(t.users, user)
	}
}
