package node

import (
	"bytes"
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/internal/files/vfs"
)

// snapshotOf writes a member's view as a file.
func snapshotOf(t *testing.T, m *member) string {
	t.Helper()
	var b bytes.Buffer
	if err := snapshot.Write(&b, m.View()); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "snap.db")
	if err := os.WriteFile(file, b.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// prepare returns the initial members of a new cluster, without opening them.
func prepare(t *testing.T, names ...string) []*member {
	t.Helper()
	initial := map[string][]string{}
	var ms []*member
	for _, name := range names {
		l := listen(newAddress())
		t.Cleanup(func() { l.Close() })
		m := &member{addr: l.Addr().String(), cfg: Config{
			Name: name, Dir: filepath.Join(t.TempDir(), "data"), InitialCluster: initial, Token: "restored",
			PeerListeners: []net.Listener{l}, Dial: dial, Tick: 20 * time.Millisecond, Logger: testLogger(),
			ClientURLs: []string{"http://127.0.0.1:0"}, SegmentBytes: 1 << 20, HealthInterval: time.Millisecond,
		}}
		initial[name] = []string{m.url()}
		ms = append(ms, m)
	}
	return ms
}

func TestClusterRestoredFromASnapshotBeginsAtAHigherRevisionWithItsHistoryCompacted(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		old := newCluster(t, 1)[0]
		for _, v := range []string{"1", "2", "3"} {
			if err := old.put(t, "k", v); err != nil {
				t.Fatal(err)
			}
		}
		body, err := proto.Marshal(&pb.LeaseGrantRequest{ID: 9, TTL: 600})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := old.Propose(soon(t), machine.LeaseGrant, body, "", 0); err != nil {
			t.Fatal(err)
		}
		file := snapshotOf(t, old)
		before := old.View()
		st, err := snapshot.ReadStatus(vfs.OS(), file)
		if err != nil || st.Revision != before.KV.Rev() || st.TotalKey != 1 || st.Version != "3.6.0" {
			t.Fatalf("status %+v, %v", st, err)
		}

		ms := prepare(t, "a", "b", "c")
		for _, m := range ms {
			rev, err := restore.Snapshot(t.Context(), restoring(&m.cfg), file, restore.Options{BumpRevision: 1000, MarkCompacted: true})
			if err != nil || rev != before.KV.Rev()+1000 {
				t.Fatalf("restored at %d, %v", rev, err)
			}
			if _, err := restore.Snapshot(t.Context(), restoring(&m.cfg), file, restore.Options{}); !errors.Is(err, restore.ErrDirInUse) {
				t.Fatalf("restoring twice: %v, want ErrDirInUse", err)
			}
		}
		for _, m := range ms {
			m.open(t)
		}
		for _, m := range ms {
			m.ready(t)
			if m.get(t, "k") != "3" {
				t.Errorf("%s has k=%q", m.cfg.Name, m.get(t, "k"))
			}
			if _, ok := m.View().Leases.Lookup(9); !ok {
				t.Errorf("%s lost the lease", m.cfg.Name)
			}
			if m.ClusterID() == old.ClusterID() || len(m.Members()) != 3 {
				t.Errorf("%s belongs to cluster %x with %d members", m.cfg.Name, m.ClusterID(), len(m.Members()))
			}
		}
		if _, err := ms[0].View().KV.Range(mvcc.RangeOptions{Key: []byte("k"), Rev: before.KV.Rev()}); !errors.Is(err, mvcc.ErrCompacted) {
			t.Errorf("reading at a revision of the old cluster: %v, want ErrCompacted", err)
		}
		if err := ms[1].put(t, "k", "4"); err != nil {
			t.Fatal(err)
		}
		if r, _ := ms[1].View().KV.Get([]byte("k")); r.ModRevision() != before.KV.Rev()+1001 {
			t.Errorf("next write has revision %d, want %d", r.ModRevision(), before.KV.Rev()+1001)
		}
		ms[2].stop(t)
		ms[2].restart(t)
		ms[2].ready(t)
	})
}

// restoring returns the restore.Config that corresponds to c.
func restoring(c *Config) restore.Config {
	return restore.Config{FS: c.FS, Dir: c.Dir, Name: c.Name, InitialCluster: c.InitialCluster, Token: c.Token, SegmentBytes: c.SegmentBytes}
}

func TestAMemberDoesNotStartOnAHalfRestoredDirectory(t *testing.T) {
	disk := vfs.NewMem()
	cfg := Config{FS: disk, Dir: "/data", Name: "new", InitialCluster: map[string][]string{"new": {"http://new:1"}}}
	rc := restoring(&cfg)
	if err := restore.Begin(&rc); err != nil {
		t.Fatal(err)
	}
	if _, err := OpenMember(t.Context(), cfg, newNopHub, counting); !errors.Is(err, ErrPartialRestore) {
		t.Errorf("%v, want ErrPartialRestore", err)
	}
}
