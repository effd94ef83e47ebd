package waitqueue

import (
	"hash/maphash"
	"sync/atomic"
)

// Grants remembers the shared keys with which a lock was recently acquired. The cleanup after a
// failed call never deletes a remembered key. A later call can therefore acquire the lock with that
// key again without a write, as in etcd.
//
// If Grants forgets a key, the only cost is one extra write. The zero value is ready for concurrent
// use, and a nil *Grants remembers nothing.
type Grants struct {
	// hashes holds a hash of each acquired key and its create revision. The index is that revision
	// modulo the array's length.
	hashes [4096]atomic.Uint64
}

var grantSeed = maphash.MakeSeed()

func (g *Grants) slot(p *Waiter) (slot *atomic.Uint64, hash uint64) {
	type grant struct {
		key string
		rev int64
	}
	return &g.hashes[p.Rev%int64(len(g.hashes))], maphash.Comparable(grantSeed, grant{p.Key, p.Rev})
}

func (g *Grants) add(p *Waiter) {
	if g != nil {
		slot, hash := g.slot(p)
		slot.Store(hash)
	}
}

func (g *Grants) contains(p *Waiter) bool {
	if g == nil {
		return false
	}
	slot, hash := g.slot(p)
	return slot.Load() == hash
}
