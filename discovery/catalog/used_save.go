package catalog

import (
	"os"
	"time"

	"github.com/musterhq/muster/internal/client/cachefile"
	"github.com/musterhq/muster/internal/files/atomicfile"
)

// outdated reports whether the file should record that the topics were current at the given time.
func (f *usedFile) outdated(confirmed time.Time) bool {
	return confirmed.Sub(time.Unix(f.savedAt.Load(), 0)) >= cachefile.ConfirmEvery
}

// touch makes the next save write to the file.
func (f *usedFile) touch() { f.touched.Store(true) }

// capture returns what the file should hold, given that it holds old. It returns nil if the catalog
// has nothing to serve.
func (f *usedFile) capture(old *usedContent, end bool) *usedContent {
	u, now := f.u, time.Now()
	u.c.publishing.Lock()
	defer u.c.publishing.Unlock()
	if u.c.Snapshot() == nil {
		return nil
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	c := &usedContent{head: usedEntry{Time: u.mu.confirmed.Round(0).UTC()}, topics: make(map[Topic]savedTopic, len(u.mu.subs))}
	if w := u.whole.Load(); w != nil {
		if c.head.Whole = !u.c.Snapshot().Partial(); c.head.Whole {
			c.head.WholeFrom = w.floor
		}
		if u.all.idle(now) <= allIdle {
			c.head.AllUsed = u.all.lastUsed.Truncate(cachefile.ConfirmEvery).UTC()
		}
	}
	p, retainer := new(partial), u.c.Snapshot()
	if u.part != nil {
		p, c.rev, c.cluster = u.part.part, u.part.rev, u.part.part.cluster
		if retainer.history != u.part.history {
			retainer = u.part
		}
	}
	for t, sub := range u.mu.subs {
		st := p.topic(t)
		if !sub.lasting && t.kind != kindBase && (st == nil || !end && sub.pins == 0 && now.Sub(sub.added) < briefDelay) {
			continue
		}
		sub.idle(now)
		saved := savedTopic{lasting: sub.lasting, used: old.topics[t].used}
		if sub.lastUsed.Sub(saved.used) > useStep {
			saved.used = sub.lastUsed.Truncate(time.Second).UTC()
		}
		if st != nil {
			saved.known, saved.digest, saved.rev, saved.items = true, st.digest, max(st.rev, u.floor), st.items
			saved.retained = retainer.retainedEntries(t)
		}
		c.topics[t] = saved
	}
	return c
}

// save brings the file up to date. It syncs only at the end, and when it rewrites the base file.
func (f *usedFile) save(end bool) {
	if f.readOnly {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.ended {
		return
	}
	f.mu.ended = end
	old := f.mu.content
	if old == nil {
		old = new(usedContent)
	}
	c := f.capture(old, end)
	if c == nil {
		return
	}
	if f.mu.journal != nil && !f.intact(end) {
		f.Log.Warn("the cache file was damaged or removed; writing it again", "file", f.Path)
		f.mu.journal = nil
	}
	entry, changed := c.encodeEntry(old)
	later := c.head.Time.Sub(old.head.Time)
	if end {
		defer f.merge()
	}
	if touched := f.touched.Swap(false); !changed && !touched && f.mu.journal != nil && later < cachefile.ConfirmEvery && (!end || later <= 0) {
		return
	}
	var err error
	// The base file is all that remains if the journal is damaged, so it must not expire.
	aged := c.head.Time.Sub(f.mu.baseTime) > f.maxAge()/2
	if j := f.mu.journal; j == nil || aged || j.Outgrown(f.mu.baseSize) || j.Append(entry) != nil {
		err = f.rewrite(c)
	} else if end {
		err = j.Sync()
	}
	f.Wrote(err)
	if err != nil {
		f.mu.journal = nil
		f.u.saveSoon(time.Now())
		return
	}
	f.mu.content = c
	f.savedAt.Store(c.head.Time.Unix())
}

// merge moves the journal's entries into the base file. The caller must hold f.mu.
func (f *usedFile) merge() {
	if f.mu.journal != nil && f.mu.journal.Size() > 0 {
		_ = f.rewrite(f.mu.content) // after a failure, the journal still has the entries
	}
}

// intact reports whether the base file and the journal hold what was written to them. It reads them
// at the end, if the base file has been written to, and otherwise periodically. The caller must hold
// f.mu.
func (f *usedFile) intact(end bool) bool {
	info, err := os.Stat(f.Path)
	if err != nil || !info.Mode().IsRegular() || info.Size() != f.mu.baseSize {
		return false
	}
	every := cachefile.CheckEvery(f.mu.baseSize + f.mu.journal.Size())
	if !end && info.ModTime().Equal(f.mu.modified) && time.Since(f.mu.checked) < every {
		return true
	}
	f.mu.checked, f.mu.modified = time.Now(), info.ModTime()
	if base, err := cachefile.ReadTopicsBase(f.Path); err != nil || base.Sum() != f.mu.baseSum {
		return false
	}
	j, err := cachefile.OpenJournal(f.Path+cachefile.JournalSuffix, f.mu.baseSum, func([]byte, int64) error { return nil })
	return err == nil && j.Size() == f.mu.journal.Size()
}

// rewrite replaces the base file and starts a new journal.
func (f *usedFile) rewrite(c *usedContent) error {
	entry, _ := c.encodeEntry(new(usedContent))
	data := cachefile.NewTopicsBase(entry)
	err := atomicfile.WriteFile(f.Path, atomicfile.Options{}, data)
	if cachefile.IsFull(err) && cachefile.DropJournal(f.Path, int64(len(data))) {
		err = atomicfile.WriteFile(f.Path, atomicfile.Options{}, data)
	}
	if err != nil {
		return err
	}
	f.mu.journal, f.mu.baseSize, f.mu.baseSum = cachefile.NewJournal(f.Path+cachefile.JournalSuffix, data.Sum()), int64(len(data)), data.Sum()
	f.mu.baseTime = c.head.Time
	return nil
}
