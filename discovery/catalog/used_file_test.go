package catalog_test

import (
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/testutil/must"
)

func TestUnchangedRestartDownloadsNoInstances(t *testing.T) {
	inCluster(t, func(t *testing.T, h *followedCluster) {
		var topics []catalog.Topic
		var rev int64
		for i := range 200 {
			rev = h.write(fmt.Sprintf("inst s%d/i%d 10.0.0.1:80", i%20, i))
			topics = append(topics, svc(fmt.Sprint("s", i%20)))
		}
		h.start()
		h.require(topics...)
		first := h.received.Swap(0)
		h.start()
		if _, instances := h.c.Snapshot().Len(); instances != 200 {
			t.Errorf("the file has %d instances", instances)
		}
		h.await(rev)
		if again := h.received.Load(); again > 3000 || first < 5*again {
			t.Errorf("the first start downloaded %d bytes, and the second %d", first, again)
		}
	})
}

func TestChangesAreAppendedAndDamageIsRejected(t *testing.T) {
	inCluster(t, func(t *testing.T, h *followedCluster) {
		base, journal := h.cfg.File+".used", h.cfg.File+".used.journal"
		read := func(path string) []byte {
			b, err := os.ReadFile(path)
			must.Do(h.t, err)
			return b
		}
		h.write("inst web/a 10.0.0.1:80")
		h.start()
		h.require(svc("web"))
		h.pass(3 * time.Second)
		firstBase := read(base)
		for _, id := range []string{"b", "c"} {
			h.write("inst web/" + id + " 10.0.0.1:80")
			h.pass(3 * time.Second)
		}
		changes := read(journal) // as a crash would leave it
		if !slices.Equal(read(base), firstBase) || len(changes) > 1000 {
			t.Errorf("two changes rewrote the base file, or appended %d bytes", len(changes))
		}
		if _, err := os.Stat(h.cfg.File); err == nil {
			t.Error("a release without partial snapshots would load the file")
		}

		h.disconnect()
		flip := func(b []byte, at int) []byte { b = slices.Clone(b); b[at] ^= 1; return b }
		for _, c := range []struct {
			name          string
			base, journal []byte
			want          string
		}{
			{"intact", firstBase, changes, "web[a b c]"},
			{"torn tail", firstBase, changes[:len(changes)-5], "web[a b]"},
			{"damaged journal", firstBase, flip(changes, 100), "web[a]"},
			{"damaged base", flip(firstBase, 50), changes, "web?"},
			{"short base", firstBase[:10], changes, "web?"},
		} {
			h.c.Close()
			must.Do(h.t, os.WriteFile(base, c.base, 0o600))
			must.Do(h.t, os.WriteFile(journal, c.journal, 0o600))
			h.start()
			h.want(c.name, c.want, "web")
			if err := h.c.FileError(); (err != nil) != (c.name != "intact" && c.name != "torn tail") {
				t.Errorf("%s: FileError() = %v", c.name, err)
			}
		}
	})
}

func TestBaseFileIsCurrentAfterAStopAndNeverExpires(t *testing.T) {
	inCluster(t, func(t *testing.T, h *followedCluster) {
		base := h.cfg.File + ".used"
		h.cfg.MaxAge = 4 * time.Minute
		h.write("inst web/a 10.0.0.1:80")
		h.start()
		h.require(svc("web"))
		h.pass(5 * time.Minute)
		whileRunning, err := os.ReadFile(base)
		must.Do(h.t, err)
		h.write("inst web/b 10.0.0.1:80")
		h.pass(3 * time.Second)
		h.disconnect()
		h.c.Close()
		must.Do(h.t, os.RemoveAll(base+".journal"))
		h.start()
		h.want("without the journal of a clean stop", "web[a b]", "web")

		h.c.Close()
		must.Do(h.t, os.WriteFile(base, whileRunning, 0o600))
		must.Do(h.t, os.RemoveAll(base+".journal"))
		h.start()
		h.want("without the journal of a quiet catalog", "web[a]", "web")
	})
}

func TestFileDamagedWhileRunningIsWrittenAgain(t *testing.T) {
	for _, suffix := range []string{".used", ".used.journal"} {
		t.Run(suffix, func(t *testing.T) {
			inCluster(t, func(t *testing.T, h *followedCluster) {
				h.start()
				h.require(svc("web"))
				// damage registers two instances, so that there is a journal, and then flips a bit.
				damage := func(ids ...string) []byte {
					for _, id := range ids {
						h.write("inst web/" + id + " 10.0.0.1:80")
						h.pass(3 * time.Second)
					}
					b, err := os.ReadFile(h.cfg.File + suffix)
					must.Do(h.t, err)
					b[60] ^= 1
					must.Do(h.t, os.WriteFile(h.cfg.File+suffix, b, 0o600))
					return b
				}
				damaged := damage("a", "b")
				h.pass(150 * time.Second)
				if b, _ := os.ReadFile(h.cfg.File + suffix); slices.Equal(b[:min(len(b), len(damaged))], damaged) {
					t.Error("an idle catalog does not repair the file")
				}
				damage("c", "d")
				h.disconnect()
				h.start()
				h.want("after damage just before the stop", "web[a b c d]", "web")
				must.Do(h.t, h.c.FileError())
			})
		})
	}
}

func TestExpiredFileStillNamesTheServicesToFollow(t *testing.T) {
	inCluster(t, func(t *testing.T, h *followedCluster) {
		h.cfg.MaxAge = 10 * time.Second
		rev := h.write("inst web/a 10.0.0.1:80")
		h.start()
		h.require(svc("web"))
		h.disconnect()
		h.pass(8 * time.Second)
		h.start()
		if age := h.c.Staleness(); age < 8*time.Second {
			t.Errorf("the file is %v old", age)
		}
		h.pass(8 * time.Second)
		h.start()
		h.want("with an expired file", "web?", "web")
		h.connect()
		h.await(rev)
		h.pass(time.Second)
		h.want("once connected", "web[a]", "web")
	})
}

func TestModesCanBeSwitchedDuringOutage(t *testing.T) {
	inCluster(t, func(t *testing.T, h *followedCluster) {
		rev := h.write("inst web/a 10.0.0.1:80", "inst db/a 10.0.0.1:81")
		h.cfg.Follow = catalog.FollowAll
		h.start()
		h.await(rev)
		h.disconnect()
		h.cfg.Follow = catalog.FollowUsed
		h.start()
		h.want("from all to used", "web[a] db[a]", "web", "db")
		h.require(svc("web"))
		h.connect()
		h.pass(20 * time.Second)
		h.await(h.write("inst web/b 10.0.0.2:80"))
		h.want("once connected", "web[a b] db?", "web", "db")

		h.c.Close()
		for _, name := range []string{h.cfg.File, h.cfg.File + ".journal"} {
			_ = os.Chtimes(name, time.Time{}, time.Unix(1, 0)) // a file system's clock may be coarse
		}
		h.disconnect()
		h.cfg.Follow, h.cfg.AcceptPartial = catalog.FollowAll, true
		h.start()
		h.want("from used to all", "web[a b] db?", "web", "db")
		h.connect()
		h.pass(30 * time.Second)
		h.want("once connected again", "web[a b] db[a]", "web", "db")
		if h.c.Staleness() != 0 || h.c.Snapshot().Partial() {
			t.Errorf("the snapshot is partial, or %v old", h.c.Staleness())
		}
	})
}
