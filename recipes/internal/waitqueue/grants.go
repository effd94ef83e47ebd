package waitqueue

import (
	"hash/maphash"
	"sync/atomic"
)

// Grants remembers shared keys that were recently acquired. The cleanup after a failed call never
// deletes such a key, so a call can acquire the key again without a write, as in etcd. If a key is
// forgotten, the only cost is one extra write. The zero value is ready for concurrent use, and a
// nil *Grants remembers nothing.
type Grants struct {
	hashes [4096]atomic.Uint64 // indexed by create revision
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
