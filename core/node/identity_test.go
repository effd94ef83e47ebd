package node

import (
	"errors"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

// A member that is started on an older copy of its data directory lacks entries that it has already
// acknowledged. Raft cannot continue in that state.
func TestAMemberOnAnOlderCopyOfItsDataStopsAndSaysWhy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newCluster(t, 3)
		m := ms[0]
		if m.Leader() == m.Member.ID {
			m = ms[1]
		}
		m.stop(t)
		older := t.TempDir()
		if err := os.CopyFS(older, os.DirFS(m.cfg.Dir)); err != nil {
			t.Fatal(err)
		}
		m.restart(t)
		m.ready(t)
		for range 10 {
			if err := m.put(t, "k", "v"); err != nil {
				t.Fatal(err)
			}
		}
		m.stop(t)
		m.cfg.Dir = older
		m.restart(t)
		select {
		case <-m.Done():
			if err := m.Err(); !errors.Is(err, ErrOldData) {
				t.Errorf("the member stopped with %v, want ErrOldData", err)
			}
		case <-time.After(20 * time.Second):
			t.Error("the member did not stop")
		}
	})
}

func TestACopyOfAMemberThatRunsIsRefused(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newCluster(t, 2)
		twin := newJoiner(t, "m0", ms[1])
		ms[0].stop(t)
		if err := os.CopyFS(twin.cfg.Dir, os.DirFS(ms[0].cfg.Dir)); err != nil {
			t.Fatal(err)
		}
		ms[0].restart(t)
		if _, err := Open(t.Context(), twin.cfg); !errors.Is(err, ErrDuplicateMember) {
			t.Fatalf("got %v, want ErrDuplicateMember", err)
		}
		ms[0].stop(t)
		// Once the original member is stopped, the copy is accepted: it looks like the same member
		// at a new address.
		twin.open(t)
	})
}

func TestClusterMismatchIsReportedOnceOtherClusterStarts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m, other := newCluster(t, 2)[0], newCluster(t, 1)[0]
		m.stop(t)
		other.stop(t)
		m.cfg.InitialCluster = map[string][]string{"m0": {m.url()}, "other": {other.url()}}
		m.restart(t)
		for want := range 2 {
			<-time.After(2 * time.Second)
			if got := m.Status().Errors; len(got) != want {
				t.Fatalf("status has %q, want %d errors", got, want)
			}
			if want == 0 {
				other.restart(t)
			}
		}
		other.stop(t)
		other.cfg.InitialCluster = map[string][]string{"m0": {other.url()}, "other": {m.url()}}
		if _, err := Open(t.Context(), other.cfg); !errors.Is(err, ErrOtherCluster) {
			t.Errorf("a cluster of one: %v, want ErrOtherCluster", err)
		}
	})
}

func TestARevertedMemberElectsNoLeaderThatLacksItsWrites(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		reverted, behind, current := c[0], c[1], c[2]
		reverted.stop(t)
		older := t.TempDir()
		if err := os.CopyFS(older, os.DirFS(reverted.cfg.Dir)); err != nil {
			t.Fatal(err)
		}
		reverted.restart(t)
		reverted.ready(t)
		behind.stop(t)
		<-time.After(10 * time.Second)
		if err := current.put(t, "acknowledged", "v"); err != nil {
			t.Fatal(err)
		}

		reverted.stop(t)
		current.stop(t)
		reverted.cfg.Dir = older
		current.cfg.ElectionTicks = 100 // the others campaign first
		for _, m := range []*member{current, reverted, behind} {
			m.restart(t)
		}
		behind.ready(t)
		if _, ok := behind.View().KV.Get([]byte("acknowledged")); !ok {
			t.Error("the write is lost")
		}
	})
}
