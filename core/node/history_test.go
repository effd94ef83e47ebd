package node

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/identity/historyid"
)

func TestNewClusterServesOnlyWithHistoryID(t *testing.T) {
	c := unelectedGroup(t, numbered(3))
	c.isolate(3)
	c.steps[1].Campaign()
	var calls []uint64
	for _, at := range []uint64{1, 2} {
		read := c.nextID()
		c.steps[at].Read(read, time.Hour)
		calls = append(calls, read, c.put(at, putBody(t, "k")))
	}
	for range 30 {
		c.settle()
		if c.views[1].History.Known() {
			break
		}
		for _, id := range calls {
			c.want(id, errNotYet)
		}
		c.tick()
	}
	c.ticks(2)
	for _, id := range calls {
		c.want(id, nil)
	}
	if got := c.views[2].History; !got.Known() || got != c.views[1].History {
		t.Errorf("the members have history IDs %q and %q", c.views[1].History, got)
	}
}

func TestSilentInitialMemberDoesNotBlockNewCluster(t *testing.T) {
	c := unelectedGroup(t, numbered(3))
	c.isolate(3)
	c.steps[1].Campaign()
	c.tick()
	c.steps[1].ReportActive(3) // member 3 is seen once, but never reports its feature level
	put := c.put(2, putBody(t, "k"))
	c.ticks(25)
	c.want(put, nil)
	if v := c.views[2]; !v.History.Known() || v.Level < machine.Floor {
		t.Errorf("the cluster serves at level %d with the history ID %q", v.Level, v.History)
	}
}

func TestIdenticalBootstrapsHaveDifferentHistories(t *testing.T) {
	a, b := newTrio(t).views[1], newTrio(t).views[1]
	if a.History.Lineage == b.History.Lineage || a.History.History == b.History.History || a.KV.Rev() != 1 {
		t.Errorf("history IDs %q and %q, revision %d", a.History, b.History, a.KV.Rev())
	}
}

func TestEveryRestoreHasANewHistoryAndHigherRevisions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		offset := time.Until(time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC))
		wall := func() time.Time { return time.Now().Add(offset) }
		last := newClusterOn(t, 1, func(cfg *Config) { cfg.Wall = wall })[0]
		lineage, seen := last.View().History.Lineage, map[historyid.ID]bool{last.View().History: true}
		restoreFrom := func(file string) {
			t.Helper()
			ms := prepare(t, "a", "b", "c")
			ms[2].cfg.PeerListeners[0].Close()
			ms = ms[:2] // restore only two of the three members; a majority is enough
			for _, m := range ms {
				if _, err := restore.Snapshot(t.Context(), restoring(&m.cfg), file, restore.Options{AdvanceRevision: true}); err != nil {
					t.Fatal(err)
				}
				m.cfg.Wall = wall
				m.open(t)
			}
			if err := ms[0].put(t, "k", "v"); err != nil { // sent before any member is ready
				t.Fatal(err)
			}
			ms[1].ready(t)
			v := ms[0].View()
			if id := v.History; !id.Known() || seen[id] || id.Lineage != lineage || id != ms[1].View().History {
				t.Errorf("history IDs %q and %q after %v", id, ms[1].View().History, seen)
			}
			if r, _ := v.KV.Get([]byte("k")); r.ModRevision() <= last.View().KV.Rev() {
				t.Errorf("the first write has revision %d, but the cluster reached %d before the restore", r.ModRevision(), last.View().KV.Rev())
			}
			last, seen[v.History] = ms[0], true
		}
		original := snapshotOf(t, last)
		restoreFrom(original)
		restoreFrom(original)
		second := snapshotOf(t, last)
		restoreFrom(second)
		restoreFrom(second)
		restoreFrom(original)
	})
}
