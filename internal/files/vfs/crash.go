package vfs

import (
	"maps"
	"math/rand/v2"
	"slices"
)

// CrashMode determines how much unsynced state survives a crash.
type CrashMode uint8

const (
	// CrashDrop loses everything unsynced.
	CrashDrop CrashMode = iota
	// CrashRandom keeps a random subset of the unsynced sectors and directory operations. A file's
	// size is anywhere between its synced and its current size.
	CrashRandom
	// CrashTorn keeps a random prefix of each file's unsynced sectors, the last of them partly
	// written, and a random prefix of each directory's unsynced operations.
	CrashTorn
	// CrashKeep keeps everything, as when only the process dies.
	CrashKeep
)

func (m CrashMode) String() string {
	switch m {
	case CrashDrop:
		return "drop"
	case CrashRandom:
		return "random"
	case CrashTorn:
		return "torn"
	case CrashKeep:
		return "keep"
	}
	return "unknown"
}

// Crash returns the file system as it would be after a power cut, with all contents durable and no
// locks held. It does not change the contents of m, so it may be called on m again. The same seed
// for rng gives the same result.
func (m *Mem) Crash(rng *rand.Rand, mode CrashMode) *Mem {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := crash{rng: rng, mode: mode, files: make(map[*memFile]*memFile)}
	after := NewMem()
	after.mu.root = c.dir(m.mu.root)
	after.mu.capacity = m.mu.capacity
	return after
}

type crash struct {
	rng  *rand.Rand
	mode CrashMode
	// files maps each file to its copy after the crash. A half-done rename may leave a file with
	// two names, and both must get the same copy.
	files map[*memFile]*memFile
}

func (c *crash) dir(d *memDir) *memDir {
	left := maps.Clone(d.durable)
	prefix := len(d.pending)
	if c.mode == CrashTorn {
		prefix = c.rng.IntN(len(d.pending) + 1)
	}
	for i, op := range d.pending {
		var keep bool
		switch c.mode {
		case CrashDrop:
		case CrashRandom:
			keep = c.rng.IntN(2) == 0
		case CrashTorn:
			keep = i < prefix
		case CrashKeep:
			keep = true
		}
		if keep {
			op.apply(left)
		}
	}
	out := newMemDir()
	// The names are sorted so that the random draws do not depend on map order.
	for _, n := range slices.Sorted(maps.Keys(left)) {
		var node memNode
		switch old := left[n].(type) {
		case *memDir:
			node = c.dir(old)
		case *memFile:
			node = c.file(old)
		}
		out.now[n], out.durable[n] = node, node
	}
	return out
}

func (c *crash) file(f *memFile) *memFile {
	if done, ok := c.files[f]; ok {
		return done
	}
	f.shared = true
	out := &memFile{shared: true}
	c.files[f] = out
	switch c.mode {
	case CrashDrop:
		out.now, out.size = f.durable, f.durableSize
	case CrashKeep:
		out.now, out.size = f.now, f.size
	default:
		out.size = f.durableSize
		if lo, hi := min(f.size, f.durableSize), max(f.size, f.durableSize); lo < hi {
			switch c.rng.IntN(3) {
			case 0:
				out.size = lo
			case 1:
				out.size = hi
			default:
				out.size = lo + c.rng.Int64N(hi-lo)
			}
		}
		out.now = c.sectors(f, out.size)
	}
	// Copy the pages that are not durable, because later writes to the original file would modify
	// them in place.
	shared := out.now
	out.now = make([]*page, pages(out.size))
	for i := range out.now {
		if i >= len(shared) || shared[i] == nil {
			continue
		}
		p := shared[i]
		if i >= len(f.durable) || f.durable[i] != p {
			cp := *p
			p = &cp
		}
		out.now[i] = p
	}
	if at := out.size % pageSize; at != 0 {
		if last := len(out.now) - 1; out.now[last] != nil {
			cp := *out.now[last]
			clear(cp[at:])
			out.now[last] = &cp
		}
	}
	out.durable = append([]*page(nil), out.now...)
	out.durableSize = out.size
	return out
}

// sectors returns the pages of f after the crash. Each sector comes from either the durable or the
// current contents.
func (c *crash) sectors(f *memFile, size int64) []*page {
	out := make([]*page, pages(size))
	copy(out, f.durable)
	type sector struct{ page, at int }
	var changed []sector
	for i := range out {
		old, cur := pageOf(f.durable, i), pageOf(f.now, i)
		if old == cur {
			continue
		}
		for at := 0; at < pageSize; at += Sector {
			if [Sector]byte(old[at:]) != [Sector]byte(cur[at:]) {
				changed = append(changed, sector{i, at})
			}
		}
	}
	end := len(changed)
	if c.mode == CrashTorn {
		end = c.rng.IntN(len(changed) + 1)
	}
	for i, s := range changed {
		n := Sector
		switch {
		case c.mode == CrashRandom && c.rng.IntN(2) == 0, i > end:
			continue
		case c.mode == CrashTorn && i == end:
			n = c.rng.IntN(Sector)
		}
		old := pageOf(f.durable, s.page)
		if out[s.page] == nil || s.page < len(f.durable) && out[s.page] == f.durable[s.page] {
			cp := *old
			out[s.page] = &cp
		}
		copy(out[s.page][s.at:s.at+n], pageOf(f.now, s.page)[s.at:])
	}
	return out
}

// pageOf returns page i, or a page of zeros if there is none.
func pageOf(pages []*page, i int) *page {
	if i < len(pages) && pages[i] != nil {
		return pages[i]
	}
	return new(page)
}
