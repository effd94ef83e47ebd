package backupchaos

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/replay"
	"github.com/musterhq/muster/core/archive/source"
	"github.com/musterhq/muster/core/archive/vault"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/keyspace/backupstatus"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

func TestEveryRevisionIsRestoredExactly(t *testing.T) {
	slot.Parallel(t)
	kills, restores, commands := 3, 30, 1
	if *killsFlag > 0 {
		kills, restores, commands = *killsFlag, 1000, 5
	}
	seed := cmp.Or(*seedFlag, uint64(time.Now().UnixNano())%1_000_000)
	t.Logf("%d kills, seed %d", kills, seed)
	rng := rand.New(rand.NewPCG(seed, 100))

	s := startSite(t)
	s.startRunner("--interval=200ms", "--identity", s.identity)
	s.startRunner("--interval=300ms")
	s.awaitArchived(1)
	l := startLoad(t, s.root, seed)
	first, began := l.currentRevision()+1, time.Now()
	faults := s.injectFaults(rng, l, kills)
	last := l.stop()
	s.awaitArchived(last)
	t.Logf("faults in %v: %v", time.Since(began).Round(time.Second), faults)
	s.kill(slices.Concat(s.runners, s.members)...)

	v := must.Get(s.open(&cachedStore{Store: s.store}))
	c := must.Get(v.Catalog(t.Context()))
	if len(c.Timelines) != 1 || len(c.Gaps()) > 0 || len(c.Missing()) > 0 || len(c.Unknown) > 0 {
		t.Fatalf("the archive is not one unbroken timeline:\n%s", s.backup("status"))
	}
	if failed, ok := c.LastVerification(false); ok {
		t.Errorf("a runner recorded the failure %s: %v", failed.Name(), must.Get(v.Verifications(t.Context())))
	}
	s.backup("verify")

	certain := l.model.certain(first, last)
	t.Logf("%s; the model is certain of %d of %d revisions", summarize(c.Timelines[0]), len(certain), last-first+1)
	if *killsFlag > 0 && len(certain) < int(last-first)/2 {
		t.Error("the model is certain of too few revisions")
	}
	rng.Shuffle(len(certain)-1, func(i, j int) { certain[i], certain[j] = certain[j], certain[i] })
	sample := certain[max(len(certain)-restores, 0):] // includes the last revision
	began = time.Now()
	checkRestores(t, v, l.model, sample)
	for _, rev := range sample[:min(commands, len(sample))] {
		compare(t, s.restoreWithCommand(rev), l.model, rev)
	}
	t.Logf("restored %d revisions in %v", len(sample), time.Since(began).Round(time.Second))
}

// injectFaults kills members and runners, and counts the faults by kind. Each kill of a group
// counts once.
func (s *site) injectFaults(rng *rand.Rand, l *load, kills int) map[string]int {
	counts := map[string]int{}
	awaitWrites := func() {
		want := l.written.Load() + 20
		s.await("writes", func() error {
			if l.written.Load() < want {
				return errors.New("the clients make no progress")
			}
			return nil
		})
	}
	shuffled := func(list []*cluster.Daemon) []*cluster.Daemon {
		list = slices.Clone(list)
		rng.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
		return list
	}
	awaitWrites()
	var endOutage func()
	for i := range kills {
		// The storage is away during up to three of every ten kills.
		switch {
		case i%20 == 1:
			s.s3.Stop()
			endOutage = s.s3.Restart
			counts["storage killed"]++
		case i%20 == 11:
			s.s3.Freeze()
			endOutage = s.s3.Thaw
			counts["storage frozen"]++
		case i%20 == 19:
			s.addBase()
		}

		members, runners := shuffled(s.members), shuffled(s.runners)
		kind := "one member"
		victims := members[:1]
		switch n := rng.IntN(20); {
		case i == 0 || n < 6:
			kind, victims = "one runner", runners[:1]
		case i < 3 || n < 14:
		case n < 16:
			kind, victims = "both runners", runners
		case n < 17:
			kind, victims = "two members", members[:2]
		case n < 19:
			kind, victims = "all members", members
		default:
			kind, victims = "everything", slices.Concat(members, runners)
		}
		s.kill(victims...)
		for _, d := range victims {
			d.Restart(s.t)
		}
		counts[kind]++
		// A dead runner's lock would make most kills hit runners that only stand by.
		if slices.ContainsFunc(runners, func(d *cluster.Daemon) bool { return slices.Contains(victims, d) }) && (i < 3 || rng.IntN(10) > 0) {
			s.breakLock()
			counts["lock broken"]++
		}
		// A third of the kills interrupt the recovery from the previous one.
		l.pause(time.Duration(rng.IntN(300)) * time.Millisecond)
		if rng.IntN(3) > 0 {
			awaitWrites()
		}
		if endOutage != nil && (rng.IntN(2) == 0 || i%10 == 3 || i == kills-1) {
			endOutage()
			endOutage = nil
		}
		// Without pauses, the runners might do all their work after the last kill.
		if i%10 == 7 {
			s.awaitArchived(l.written.Load())
		}
	}
	return counts
}

// breakLock ends the lease of the archive's lock early. If its runner is alive, two runners may
// then work at once.
func (s *site) breakLock() {
	ctx := s.t.Context()
	s.await("the end of the lock", func() error {
		v, err := s.root.Get(ctx, backupstatus.LockPrefix, sdk.WithPrefix())
		for _, kv := range v.KVs {
			err = errors.Join(err, ignore(s.root.Revoke(ctx, kv.Lease), sdk.ErrLeaseNotFound))
		}
		return err
	})
}

// addBase takes a base as a runner does once a day, so that restores start from several.
func (s *site) addBase() {
	ctx := s.t.Context()
	s.await("a base", func() error {
		v, err := vault.Create(ctx, s.store, vault.Encryption{Recipients: []string{s.recipient}})
		if err != nil {
			return err
		}
		c, err := v.Catalog(ctx)
		if err != nil {
			return err
		}
		tip, _ := c.Timelines[0].Tip()
		b, err := v.SpoolBase(s.dir, tip.Timeline, func(w io.Writer) (archive.Position, error) {
			info, err := source.Base(ctx, s.root.Conn(), tip.Anchor(), w)
			return archive.Position{Index: info.Index, Revision: info.Revision, Time: info.MaxTime}, err
		})
		if err != nil {
			return err
		}
		defer b.Close()
		return v.PutBase(ctx, b)
	})
}

func summarize(t *archive.Timeline) string {
	overlaps, last := 0, uint64(0)
	for _, s := range t.Segments {
		if s.First <= last {
			overlaps++
		}
		last = max(last, s.Last)
	}
	return fmt.Sprintf("the archive has %d bases and %d segments, of which %d overlap", len(t.Bases), len(t.Segments), overlaps)
}

func checkRestores(t *testing.T, v *vault.Vault, m *model, revisions []int64) {
	var workers sync.WaitGroup
	for part := range slices.Chunk(revisions, len(revisions)/2+1) {
		workers.Go(func() {
			for _, rev := range part {
				res, err := replay.Restore(t.Context(), v, moment.Moment{Revision: rev}, replay.Options{})
				if err != nil {
					t.Errorf("revision %d: %v", rev, err)
					return
				}
				compare(t, res.View, m, rev)
				if t.Failed() {
					return
				}
			}
		})
	}
	workers.Wait()
}

func compare(t *testing.T, view *machine.View, m *model, rev int64) {
	if d := diff(must.Get(stateOf(view)), m.at(rev)); d != "" {
		t.Errorf("revision %d differs from the model:\n%s", rev, d)
	}
}

func (s *site) restoreWithCommand(rev int64) *machine.View {
	path := filepath.Join(s.dir, fmt.Sprint(rev, ".db"))
	s.backup("restore", "--at", fmt.Sprint(rev), "--snapshot", path)
	f := must.Get(snapshot.Open(vfs.OS(), path, false))
	defer f.Close()
	return must.Get(machine.Restore(machine.Config{}, f.Reader)).Publish()
}
