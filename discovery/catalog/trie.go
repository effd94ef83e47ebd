package catalog

import (
	"iter"
	"slices"
	"sort"
)

// fanout is the number of children of a trie node. A trie has two levels and thus 4,096 buckets.
// With 100,000 services, a bucket holds about 25 entries.
const fanout = 64

// An edit identifies one batch of changes. Nodes created by the same edit are modified in place;
// all other nodes are copied first.
type edit struct{ _ byte }

// A trie is a persistent (copy-on-write) map from string to V. To take a snapshot, copy the trie
// struct.
type trie[V any] struct {
	root  *branch[V]
	small *bucket[V] // holds all entries while root is nil
	n     int
}

// maxSmall is the number of entries up to which a trie is a single bucket. Branches and nodes would
// take several times the memory of so few entries.
const maxSmall = 32

type branch[V any] struct {
	owner    *edit
	children [fanout]*node[V]
}

type node[V any] struct {
	owner    *edit
	children [fanout]*bucket[V]
}

type bucket[V any] struct {
	owner   *edit
	entries []entry[V] // sorted by key
}

type entry[V any] struct {
	key string
	val V
}

// hash is based on FNV-1a, so that a trie's shape is the same in every process.
func hash(key string) uint32 {
	h := uint32(2166136261)
	for i := 0; i < len(key); i++ {
		h = (h ^ uint32(key[i])) * 16777619
	}
	return h ^ h>>15
}

func (b *bucket[V]) find(key string) (int, bool) {
	i := sort.Search(len(b.entries), func(i int) bool { return b.entries[i].key >= key })
	return i, i < len(b.entries) && b.entries[i].key == key
}

func (t *trie[V]) get(key string) (v V, ok bool) {
	b := t.small
	if t.root != nil {
		h := hash(key)
		if n := t.root.children[h%fanout]; n != nil {
			b = n.children[h/fanout%fanout]
		}
	}
	if b == nil {
		return v, false
	}
	if i, ok := b.find(key); ok {
		return b.entries[i].val, true
	}
	return v, false
}

// bucketFor returns the bucket for key. It first copies every node on the path to the bucket that
// the edit e is not allowed to modify in place.
func (t *trie[V]) bucketFor(e *edit, key string) *bucket[V] {
	if t.root == nil && t.n < maxSmall {
		t.small = t.small.mutable(e)
		return t.small
	}
	if t.root == nil {
		entries := t.small.entries
		*t = trie[V]{root: &branch[V]{owner: e}}
		for _, old := range entries {
			t.set(e, old.key, old.val)
		}
	}
	h := hash(key)
	if t.root.owner != e {
		t.root = &branch[V]{owner: e, children: t.root.children}
	}
	n := t.root.children[h%fanout]
	if n == nil {
		n = &node[V]{owner: e}
	} else if n.owner != e {
		n = &node[V]{owner: e, children: n.children}
	}
	t.root.children[h%fanout] = n
	b := n.children[h/fanout%fanout].mutable(e)
	n.children[h/fanout%fanout] = b
	return b
}

// mutable returns b, which may be nil, or a copy of it that the edit e may modify in place.
func (b *bucket[V]) mutable(e *edit) *bucket[V] {
	switch {
	case b == nil:
		return &bucket[V]{owner: e}
	case b.owner != e:
		return &bucket[V]{owner: e, entries: append(make([]entry[V], 0, len(b.entries)+1), b.entries...)}
	}
	return b
}

func (t *trie[V]) set(e *edit, key string, v V) {
	b := t.bucketFor(e, key)
	i, ok := b.find(key)
	if !ok {
		t.n++
		b.entries = slices.Insert(b.entries, i, entry[V]{})
	}
	b.entries[i] = entry[V]{key, v}
}

func (t *trie[V]) remove(e *edit, key string) {
	if _, ok := t.get(key); !ok {
		return
	}
	b := t.bucketFor(e, key)
	i, _ := b.find(key)
	b.entries = slices.Delete(b.entries, i, i+1)
	t.n--
}

// addCount adds to the number that t holds for key. It keeps only positive numbers.
func addCount(e *edit, t *trie[int], key string, by int) {
	if n, _ := t.get(key); n+by > 0 {
		t.set(e, key, n+by)
	} else {
		t.remove(e, key)
	}
}

// all iterates over the entries in an unsorted but deterministic order.
func (t *trie[V]) all() iter.Seq2[string, V] {
	return func(yield func(string, V) bool) {
		if t.root == nil {
			t.small.inHashOrder(yield)
			return
		}
		for _, n := range t.root.children {
			if n == nil {
				continue
			}
			for _, b := range n.children {
				if b == nil {
					continue
				}
				for _, e := range b.entries {
					if !yield(e.key, e.val) {
						return
					}
				}
			}
		}
	}
}

// inHashOrder yields the entries of a small trie in the order that a large trie would have, so that
// the order depends only on the keys. b may be nil.
func (b *bucket[V]) inHashOrder(yield func(string, V) bool) {
	if b == nil {
		return
	}
	order := make([]int, 0, maxSmall)
	for i, e := range b.entries {
		h := int(hash(e.key) % (fanout * fanout))
		order = append(order, (h%fanout*fanout+h/fanout)*maxSmall+i)
	}
	slices.Sort(order)
	for _, o := range order {
		if e := b.entries[o%maxSmall]; !yield(e.key, e.val) {
			return
		}
	}
}

// sortedKeys returns all keys in order.
func (t *trie[V]) sortedKeys() []string {
	keys := make([]string, 0, t.n)
	for k := range t.all() {
		keys = append(keys, k)
	}
	sort.Strings(keys)
	return keys
}
