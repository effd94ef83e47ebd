package node

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/join"
	"github.com/musterhq/muster/internal/testutil/must"
)

// withEmptyDisk returns a member with m's original flags and an empty disk.
func withEmptyDisk(t *testing.T, m *member) *member {
	t.Helper()
	l := listen(m.addr)
	t.Cleanup(func() { l.Close() })
	w := &member{addr: m.addr, cfg: m.cfg}
	w.cfg.Dir, w.cfg.PeerListeners = t.TempDir(), []net.Listener{l}
	w.cfg.InitialCluster = map[string][]string{m.cfg.Name: {m.url()}}
	return w
}

func TestBootstrapAfterDiskLossIsStoppedByPeers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		first := newCluster(t, 1)[0]
		b := joinCluster(t, "b", first, first)
		c := joinCluster(t, "c", b, first, b)
		id := first.ID()
		first.stop(t)
		wiped := withEmptyDisk(t, first)
		wiped.open(t)
		if wiped.ID() != id || wiped.ClusterID() == b.ClusterID() {
			t.Errorf("bootstrapped as %x of %x, the old cluster is %x", wiped.ID(), wiped.ClusterID(), b.ClusterID())
		}
		if err := wiped.put(t, "k", "v"); err == nil {
			t.Fatal("a write was acknowledged that will be lost")
		}
		err := wiped.Err()
		if !errors.Is(err, join.ErrLostData) {
			t.Fatalf("the member stopped with %v, want ErrLostData", err)
		}
		for _, part := range []string{formatID(b.ClusterID()), "member remove " + formatID(id), "member add m0 --peer-urls=" + first.url()} {
			if !strings.Contains(err.Error(), part) {
				t.Errorf("the error lacks %q: %v", part, err)
			}
		}
		dir := wiped.cfg.Dir
		wiped.stop(t)
		b.stop(t)
		c.stop(t)
		next := withEmptyDisk(t, first)
		next.cfg.Dir = dir
		if _, err := Open(t.Context(), next.cfg); !errors.Is(err, join.ErrLostData) || !strings.Contains(err.Error(), "member remove") {
			t.Fatalf("the next start, with no peer running: %v, want ErrLostData and the remedy", err)
		}
	})
}

// The first checkpoint alone is also what a crash during the first start leaves.
func TestALostLogIsRefusedAlthoughOnlyTheFirstCheckpointExists(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newCluster(t, 1)[0]
		must.Do(t, m.put(t, "k", "v"))
		killed := t.TempDir()
		must.Do(t, os.CopyFS(filepath.Join(killed, datadir.Checkpoints),
			os.DirFS(filepath.Join(m.cfg.Dir, datadir.Checkpoints))))
		if _, err := os.Stat(filepath.Join(m.cfg.Dir, datadir.Bootstrapping)); err == nil {
			t.Error("the member has acknowledged a write, but its bootstrap is marked as unfinished")
		}
		m.stop(t)

		next := withEmptyDisk(t, m)
		next.cfg.Dir = killed
		for range 2 {
			if _, err := Open(t.Context(), next.cfg); !errors.Is(err, ErrNoLog) {
				t.Fatalf("got %v, want ErrNoLog", err)
			}
		}
	})
}
