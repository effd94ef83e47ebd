package node

import (
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/retry"
)

// kill stops m without the checkpoint of a clean stop.
func (m *member) kill(t *testing.T) {
	m.Node.stop(errors.New("killed"))
	m.stop(t)
}

func TestRestartedSurvivorServesAllItAppliedWithItsTrueAge(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newCluster(t, 3)
		m := leaderOf(t, ms...)
		if err := m.put(t, "k", "v"); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		for _, each := range ms {
			each.kill(t)
		}
		m.restart(t)
		if err := m.CatchUp(soon(t)); err != nil {
			t.Fatal(err)
		}
		if _, ok := m.View().KV.Get([]byte("k")); !ok {
			t.Error("the last acknowledged write is missing")
		}

		for _, other := range others(ms, m) {
			other.restart(t)
		}
		m.ready(t)
		if m.InOutage() {
			t.Error("the outage outlasts the return of the quorum")
		}
		retry.Sleep(t.Context(), 4*confirmInterval) // an idle cluster stays current
		lost := time.Now()
		for _, other := range others(ms, m) {
			other.kill(t)
		}
		for _, stop := range []func(*testing.T){m.stop, m.kill, m.stop} {
			retry.Sleep(t.Context(), 2*confirmInterval)
			stop(t)
			m.restart(t)
			current, err := m.WaitReadable(soon(t))
			if early := lost.Sub(current); err != nil || early < 0 || early > confirmInterval {
				t.Errorf("the data counts as current until %v before the quorum was lost: %v", early, err)
			}
			if chanutil.IsClosed(m.Node.ready) || m.ReadBarrier(soon(t)) == nil {
				t.Error("the member is ready, or confirms a read, without a quorum")
			}
		}
	})
}

func TestMemberOfAClusterThatNeverServedServesNothingAlone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := &member{addr: newAddress()}
		m.cfg = Config{
			Name: "a", Dir: t.TempDir(), Dial: dial, SegmentBytes: 1 << 20, PeerListeners: []net.Listener{listen(m.addr)},
			InitialCluster: map[string][]string{"a": {m.url()}, "b": {"http://" + newAddress()}},
		}
		m.open(t)
		retry.Sleep(t.Context(), time.Minute)
		if m.InOutage() || m.CatchUp(soon(t)) == nil {
			t.Error("the member serves reads without a history ID")
		}
	})
}

func TestOnlyARestartedMemberHasConfirmedData(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		old := newCluster(t, 1)[0]
		if err := old.put(t, "k", "v"); err != nil {
			t.Fatal(err)
		}
		if at := old.ConfirmedBeforeRestart(t.Context()); !at.IsZero() {
			t.Errorf("a new member's data was confirmed at %v", at)
		}
		old.kill(t)
		old.restart(t)
		at := old.ConfirmedBeforeRestart(t.Context())
		if _, ok := old.View().KV.Get([]byte("k")); !ok || at.IsZero() {
			t.Errorf("the only voter's data was confirmed at %v, and has the last write: %t", at, ok)
		}

		m := prepare(t, "a", "b", "c")[0]
		_, err := restore.Snapshot(t.Context(), restoring(&m.cfg), snapshotOf(t, old), restore.Options{})
		if err != nil {
			t.Fatal(err)
		}
		m.open(t)
		m.recordConfirmed(time.Now().Add(-time.Minute)) // a restore keeps the lock file
		if at := m.ConfirmedBeforeRestart(t.Context()); !at.IsZero() {
			t.Errorf("a restored member's data was confirmed at %v", at)
		}
	})
}
