package backupchaos

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

const maxLoss = 15 * time.Second

func TestLosingAllMembersLosesSeconds(t *testing.T) {
	if *killsFlag == 0 {
		t.Skip("needs several intervals of the default length; run make backup-chaos")
	}
	slot.Parallel(t)
	s := startSite(t)
	s.startRunner()
	s.awaitArchived(1)

	type write struct {
		key      string
		revision int64
		at       time.Time
	}
	var writes []write
	var worst time.Duration
	// The cluster could be lost after any write, so every write is followed by a measurement.
	for end := time.Now().Add(30*time.Second + rand.N(10*time.Second)); time.Now().Before(end); retry.Sleep(t.Context(), 100*time.Millisecond) {
		s.await("a write", func() error {
			key := fmt.Sprint("/data/", len(writes))
			r, err := s.root.Put(t.Context(), key, []byte(key))
			if err == nil {
				writes = append(writes, write{key, r.Header.Revision, time.Now()})
			}
			return err
		})
		archived := must.Get(s.restorable()).Revision
		if i := slices.IndexFunc(writes, func(w write) bool { return w.revision > archived }); i >= 0 {
			worst = max(worst, time.Since(writes[i].at))
		}
	}
	// The runner dies first, because it would upload its open segment when the members are gone.
	s.kill(slices.Concat(s.runners, s.members)...)
	lostAt := time.Now()

	m := cluster.NewMember(t, "rebuilt")
	if err := os.RemoveAll(m.Dir); err != nil {
		t.Fatal(err)
	}
	s.backup("restore", "--data-dir", m.Dir, "--name", m.Name, cluster.InitialCluster(m), "--initial-advertise-peer-urls", m.URL(m.Peer))
	s.runners, s.members = nil, []*cluster.Daemon{s.start(m.Name, slices.Concat([]string{"server"}, m.Flags(), []string{cluster.InitialCluster(m)})...)}
	client, restored := s.connect(m.URL(m.Client)), map[string]string{}
	s.await("the rebuilt cluster", func() error {
		r, err := client.Get(t.Context(), "/data/", sdk.WithPrefix())
		for _, kv := range r.KVs {
			restored[kv.Key] = string(kv.Value)
		}
		return err
	})
	var lost time.Duration
	for _, w := range writes {
		if restored[w.key] != w.key {
			lost = max(lost, lostAt.Sub(w.at))
		}
	}
	t.Logf("%d of %d writes survived; the last %v were lost, and at worst %v would have been", len(restored), len(writes), lost.Round(time.Millisecond), worst.Round(time.Millisecond))
	if max(lost, worst) > maxLoss {
		t.Errorf("more than %v of writes were at risk", maxLoss)
	}
}
