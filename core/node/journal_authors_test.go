package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/replica"
	"github.com/musterhq/muster/internal/testutil/must"
)

// write proposes a request, and returns the journal's record of it.
func (m *member) write(t *testing.T, kind machine.Kind, request proto.Message) journal.Write {
	t.Helper()
	res := must.Get(m.Propose(t.Context(), kind, must.Get(proto.Marshal(request)), "ann", 0))
	must.Do(t, res.Err)
	m.cfg.Journal.Attribute(res.Rev, m.ID(), res.ID, "192.0.2.1:5")
	w, _ := m.cfg.Journal.Lookup(res.Rev)
	return w
}

// overflowJournal overwrites one key until the journal has dropped all earlier revisions.
func (m *member) overflowJournal(t *testing.T) {
	const writers = 1024
	body := must.Get(proto.Marshal(&pb.PutRequest{Key: []byte("hot")}))
	var wg sync.WaitGroup
	for range writers {
		wg.Go(func() {
			for range journal.Capacity / writers {
				if _, err := m.Propose(t.Context(), machine.Put, body, "", 0); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
}

func (m *member) wantAuthors(t *testing.T, when string, known bool, writes ...journal.Write) {
	t.Helper()
	for _, want := range writes {
		if got, ok := m.cfg.Journal.Lookup(want.Rev); ok != known || (ok && got != want) {
			t.Errorf("%s: got %+v, %t for %+v", when, got, ok, want)
		}
	}
}

func TestKeyKeepsItsAuthorAfterTheJournalOverflows(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newClusterOn(t, 1, func(c *Config) {
			withJournal(c)
			c.SkipAuthor = func(_ *mvcc.Moment, key []byte) bool { return string(key) == "routine" }
		})[0]
		put := func(key string, lease int64) journal.Write {
			return m.write(t, machine.Put, &pb.PutRequest{Key: []byte(key), Lease: lease})
		}
		m.write(t, machine.LeaseGrant, &pb.LeaseGrantRequest{ID: 7, TTL: 3600})
		forgotten := []journal.Write{put("overwritten", 0), put("recreated", 0), put("leased", 7), put("routine", 0)}
		m.write(t, machine.DeleteRange, &pb.DeleteRangeRequest{Key: []byte("recreated")})
		kept := []journal.Write{put("overwritten", 0), put("recreated", 0), put("setting", 0)}
		m.write(t, machine.Compact, &pb.CompactionRequest{Revision: put("hot", 0).Rev})
		must.Do(t, m.takeCheckpoint(t.Context(), m.View(), nil))

		m.overflowJournal(t)
		m.wantAuthors(t, "after the overflow", true, kept...)
		m.wantAuthors(t, "after the overflow", false, forgotten...)
		m.restartFrom(t, m.crashImage(t))
		m.wantAuthors(t, "after a replay", true, kept...)
		m.restartFrom(t, m.cfg.Dir)
		m.wantAuthors(t, "after a restart", true, kept...)

		m.stop(t)
		files := must.Get(filepath.Glob(filepath.Join(m.cfg.Dir, datadir.Checkpoints, "*"+authorsSuffix)))
		if len(files) != len(journalsIn(m.cfg.Dir)) {
			t.Errorf("got %v beside %v", files, journalsIn(m.cfg.Dir))
		}
		newest := files[len(files)-1]
		damaged := bytes.ReplaceAll(must.Get(os.ReadFile(newest)), []byte("ann"), []byte("eve"))
		must.Do(t, os.WriteFile(newest, damaged, 0o600))
		m.restartFrom(t, m.cfg.Dir)
		m.wantAuthors(t, "with a damaged file", false, kept...)
		if m.cfg.Journal.Missed() == 0 {
			t.Error("the member would not ask the others for the lost authors")
		}
	})
}

func TestFetchingAuthorsSurvivesFailuresAndCrashes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newClusterOn(t, 3, func(c *Config) { withJournal(c); c.KeepBytes = 1 << 20 })
		late := ms[2]
		late.stop(t)
		missed := ms[0].writeLater(t, "missed")
		for range 60 {
			eventually(t, func() error { return ms[0].put(t, "large", string(make([]byte, 64<<10))) }, ErrTimeout)
		}
		<-time.After(time.Second)
		late.restartFrom(t, late.cfg.Dir)

		fail := func(context.Context, []int64) ([]journal.Write, error) { return nil, ErrTimeout }
		if err := late.FetchAuthors(t.Context(), fail); !errors.Is(err, ErrTimeout) {
			t.Fatalf("got %v, want the peer's error", err)
		}
		late.restartFrom(t, late.crashImage(t))
		must.Do(t, late.FetchAuthors(t.Context(), func(_ context.Context, revs []int64) (ws []journal.Write, _ error) {
			for _, rev := range revs {
				w, _ := ms[0].cfg.Journal.Lookup(rev)
				ws = append(ws, w)
			}
			return ws, nil
		}))

		late.restartFrom(t, late.crashImage(t))
		late.wantAuthors(t, "after a crash", true, missed)
		if rev := late.cfg.Journal.Missed(); rev != 0 {
			t.Errorf("the member would fetch the writes up to %d again", rev)
		}
	})
}

// BenchmarkApplyPuts applies puts to a number of keys, with and without the table of authors. The
// metric pass-ns/op is the work in the background, which ns/op leaves out.
func BenchmarkApplyPuts(b *testing.B) {
	for _, keys := range []int{100, 100_000, 1 << 30} {
		for _, keep := range []bool{false, true} {
			b.Run(fmt.Sprintf("keys=%d/authors=%t", keys, keep), func(b *testing.B) { benchmarkPuts(b, keys, keep) })
		}
	}
}

func benchmarkPuts(b *testing.B, keys int, keep bool) {
	const batch = 64
	cfg := Config{Journal: new(journal.Journal), Machine: machine.Config{Settings: machine.Settings{Quota: -1}}}
	var view *machine.View
	a := Applier{
		Machine: must.Get(machine.New(cfg.Machine, membership.Member{ID: 1, PeerURLs: []string{"http://m:1"}})),
		Hub:     discardHub{}, Journal: cfg.Journal, Publish: func(v *machine.View) { view = v },
	}
	if keep {
		a.authors = newAuthorKeeper(&cfg, func() *machine.View { return view })
	}

	var passes time.Duration
	entry := machine.AppendEntryHeader(nil)
	for i := 1; b.Loop(); i++ {
		key := fmt.Appendf(nil, "jobs/%x", uint32(i%keys)*0x9E3779B9)
		body := append([]byte{0x0a, byte(len(key))}, key...) // a PutRequest
		entry, _ = machine.AppendCommand(entry, &machine.Command{Kind: machine.Put, Member: 1, Time: 1, Body: body})
		if i%batch != 0 {
			continue
		}

		e := &raftpb.Entry{Index: new(uint64(i)), Term: new(uint64(1)), Data: entry}
		if _, _, err := a.Run(&replica.ApplyTask{Entries: []*raftpb.Entry{e}}); err != nil {
			b.Fatal(err)
		}
		entry = machine.AppendEntryHeader(entry[:0])
		if keep && a.authors.due == view.KV.Rev()+journal.RetainEvery {
			b.StopTimer()
			began := time.Now()
			a.authors.wait()
			passes += time.Since(began)
			b.StartTimer()
		}
	}
	b.ReportMetric(float64(passes)/float64(b.N), "pass-ns/op")
}
