package cache_test

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/client/cachefile"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk/cache"
)

func (r *rig) wantMerged() {
	r.Helper()
	r.wantSaved()
	if _, err := os.Stat(r.file + cachefile.JournalSuffix); err == nil {
		r.Error("the journal was not merged")
	}
}

func (r *rig) damage(path string, offset int64) {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	must.Do(r, err)
	_, err = f.WriteAt([]byte("XXXX"), offset)
	must.Do(r, err)
	must.Do(r, f.Close())
}

func TestRolledBackStoreIsNotResumed(t *testing.T) {
	withRig(t, 10, func(r *rig) {
		for _, after := range [][2]string{
			{"other", "other"},     // the newest key looks deleted
			{keyName(1), "k/lost"}, // only the values differ
		} {
			clone := r.member.Clone(r.T)
			put(r.T, r.writer, keyName(1), "lost")
			put(r.T, r.writer, "k/lost", "lost")
			r.start().Close()
			r.member, r.writer = clone, clone.Client(r.T)
			for _, key := range after {
				put(r.T, r.writer, key, "kept")
			}
			r.start().Close()
			r.wantSaved()
		}
	})
}

func TestDamagedBaseIsReplaced(t *testing.T) {
	withRig(t, 10, func(r *rig) {
		r.start()
		for _, silent := range []bool{false, true} {
			pass(3 * time.Second)
			put(r.T, r.writer, keyName(1), "before")
			pass(3 * time.Second)
			base, wait := r.base(), 6*time.Second
			r.damage(r.file, base.Size()-40)
			modified := base.ModTime().Add(time.Second)
			if silent {
				modified, wait = base.ModTime(), 70*time.Second
			}
			must.Do(r, os.Chtimes(r.file, modified, modified))
			put(r.T, r.writer, keyName(1), "after")
			pass(wait)
			r.wantSaved()
		}
	})
}

func TestDamagedJournalLeavesTheBase(t *testing.T) {
	withRig(t, 10, func(r *rig) {
		r.start()
		pass(3 * time.Second)
		put(r.T, r.writer, keyName(1), "new")
		pass(3 * time.Second)
		file := crashCopy(r.T, r.file)
		r.damage(file+cachefile.JournalSuffix, 20)
		down := &script{}
		down.set(true, 0, "")
		c := open(r.T, cache.Config{Source: down, Prefix: "k/", File: file})
		if kv, _ := c.View().Get(keyName(1)); len(kv.Value) != 200 || c.Staleness() < 6*time.Second {
			r.Errorf("got %q, stale for %v", kv.Value, c.Staleness())
		}
		if err := c.FileErrorForTest(); err == nil || !strings.HasSuffix(err.Error(), ".journal.unusable") {
			r.Errorf("got %v", err)
		}
	})
}

func TestJournalIsMergedByAgeAndCompleteAtClose(t *testing.T) {
	withRig(t, 0, func(r *rig) {
		c := open(r.T, cache.Config{Client: r.writer, Prefix: "k/", File: r.file, MaxAge: 4 * time.Minute})
		pass(5 * time.Minute)
		saved, err := cachefile.Open(r.file)
		must.Do(r, err)
		if _, at := saved.Base(); time.Since(at) > 3*time.Minute {
			r.Errorf("the base is %v old", time.Since(at))
		}
		for i := range 5 {
			put(r.T, r.writer, keyName(i), strings.Repeat("x", 1<<20))
		}
		pass(3 * time.Second)
		put(r.T, r.writer, keyName(9), "last")
		r.wantCurrent(c)
		c.Close()
		r.wantSaved()
	})
}

func TestFullDiskReplacesTheJournal(t *testing.T) {
	withRig(t, 100, func(r *rig) {
		c := r.start()
		pass(3 * time.Second)
		r.fill(100, "a")
		pass(3 * time.Second)
		c.DiskFullForTest()
		pass(3 * time.Second)
		r.wantMerged()
		r.fill(50, "b")
		pass(3 * time.Second)
		r.wantMerged() // earlier than usual
	})
}
