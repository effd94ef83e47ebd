package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/join"
	"github.com/musterhq/muster/core/watch"
	"github.com/musterhq/muster/internal/files/vfs"
)

func TestJoinIsRefusedWithTheRemedy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newCluster(t, 1)
		if _, err := Open(t.Context(), newJoiner(t, "j", ms...).cfg); !errors.Is(err, join.ErrNotAdded) {
			t.Errorf("joining before 'member add': %v, want ErrNotAdded", err)
		}
		other := newCluster(t, 1)
		both := newJoiner(t, "j", ms[0])
		both.cfg.InitialCluster["other"] = []string{other[0].url()}
		if _, err := Open(t.Context(), both.cfg); !errors.Is(err, join.ErrTwoClusters) {
			t.Errorf("peers of two clusters: %v, want ErrTwoClusters", err)
		}
		alone := newJoiner(t, "j", ms...)
		alone.cfg.RequestTimeout = 50 * time.Millisecond
		alone.cfg.InitialCluster["m0"] = []string{"http://127.0.0.1:1"}
		if _, err := Open(t.Context(), alone.cfg); !errors.Is(err, join.ErrNoPeer) {
			t.Errorf("no peer answers: %v, want ErrNoPeer", err)
		}
		j := joinCluster(t, "j", ms[0], ms...)
		j.stop(t)
		lost := *j
		lost.cfg.Dir = t.TempDir()
		if _, err := Open(t.Context(), lost.cfg); !errors.Is(err, join.ErrLostData) {
			t.Errorf("joining again without the data: %v, want ErrLostData", err)
		}
		j.restart(t)
		j.ready(t)
	})
}

func TestJoinerThatLosesPowerAnywhereStartsAgainAsTheSameMember(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newCluster(t, 1)
		for i := range 20 {
			if err := ms[0].put(t, fmt.Sprint("k", i), "v"); err != nil {
				t.Fatal(err)
			}
		}
		j := newJoiner(t, "j", ms...)
		added, _, err := ms[0].AddMember(soon(t), []string{j.url()}, true)
		if err != nil {
			t.Fatal(err)
		}
		disk, rng := vfs.NewMem(), rand.New(rand.NewPCG(1, 1))
		j.cfg.Dir, j.cfg.SegmentBytes = "data", 64<<10
		cuts := 0
		for after := 1; ; after += 1 + after/6 {
			cut := make(chan struct{})
			left := after
			var mu sync.Mutex
			j.cfg.FS = vfs.NewFault(disk, func(op vfs.Op) error {
				mu.Lock()
				defer mu.Unlock()
				if left <= 0 || op.Kind.Changes() {
					if left--; left == 0 {
						close(cut)
					}
					if left <= 0 {
						return errors.New("power cut")
					}
				}
				return nil
			})
			j.cfg.PeerListeners[0].Close()
			l := listen(j.addr)
			j.cfg.PeerListeners = []net.Listener{l}
			n, err := Open(t.Context(), j.cfg)
			if err == nil {
				j.Node = n
				if n.ID() != added.ID {
					t.Fatalf("cut %d: started as %x, want %x", after, n.ID(), added.ID)
				}
				select {
				case <-n.Done():
				case <-n.ready:
				case <-cut:
				}
				done := n.Err() == nil
				_ = n.Close(soon(t)) // write errors are expected here
				j.Node = nil
				select {
				case <-cut:
					done = false
				default:
				}
				if done {
					break
				}
			}
			l.Close()
			cuts++
			disk = disk.Crash(rng, []vfs.CrashMode{vfs.CrashDrop, vfs.CrashRandom, vfs.CrashTorn}[cuts%3])
		}
		t.Logf("came up after %d power cuts", cuts)
		if cuts < 10 {
			t.Errorf("only %d power cuts: too few for a meaningful test", cuts)
		}
	})
}

func TestJoinerKeepsIdentityAcrossCrashAtEveryIO(t *testing.T) {
	t.Parallel()
	self := membership.Member{ID: 77, PeerURLs: []string{"http://j:1"}}
	info, err := json.Marshal(join.Info{Version: join.InfoVersion, ClusterID: 5, Self: 1, Settled: true, Members: []membership.Member{{ID: 1, Name: "a", PeerURLs: []string{"http://a:1"}}, self}})
	if err != nil {
		t.Fatal(err)
	}
	cfg := Config{
		Name: "j", Dir: "data", SegmentBytes: 64 << 10, Join: true, InitialCluster: map[string][]string{"a": {"http://a:1"}, "j": self.PeerURLs},
		Ask:            func(context.Context, string) ([]byte, error) { return info, nil },
		Introduce:      acceptClaim,
		RequestTimeout: time.Hour, // applies only to unresponsive peers; disk errors fail at once
	}
	open := func(fs vfs.FS) error {
		c := cfg
		c.FS = fs
		c.InitialCluster = maps.Clone(cfg.InitialCluster)
		m, err := OpenMember(t.Context(), c, func(m *Member) Hub {
			return watch.NewHub(1, func() *mvcc.View { return m.View().KV }, watch.Config{})
		}, func(first uint64) func() uint64 { return func() uint64 { first++; return first } })
		if err != nil {
			return err
		}
		defer m.Release()
		m.applier.Hub.(*watch.Hub).Close()
		if m.ID != self.ID || m.ClusterID != 5 || m.View().Index != 0 {
			t.Fatalf("started as %x of %x at index %d", m.ID, m.ClusterID, m.View().Index)
		}
		return m.SaveFinal(t.Context())
	}
	rng := rand.New(rand.NewPCG(1, 1))
	for cut := 1; ; cut++ {
		for _, mode := range []vfs.CrashMode{vfs.CrashDrop, vfs.CrashRandom, vfs.CrashTorn} {
			disk, n := vfs.NewMem(), 0
			err := open(vfs.NewFault(disk, func(op vfs.Op) error {
				if n++; n >= cut {
					return errors.New("power cut")
				}
				return nil
			}))
			if n < cut && err != nil {
				t.Fatalf("cut %d (%v): %v", cut, mode, err)
			}
			if err := open(disk.Crash(rng, mode)); err != nil {
				t.Fatalf("starting again after a power cut at I/O %d (%v): %v", cut, mode, err)
			}
			if n < cut {
				t.Logf("%d I/Os", n)
				return
			}
		}
	}
}

func TestUnnamedMovedMemberStartsWithOldFlags(t *testing.T) {
	t.Parallel()
	m, err := machine.New(machine.Config{}, membership.Member{ID: 1, Name: "a", PeerURLs: []string{"http://a:1"}}, membership.Member{ID: 77, PeerURLs: []string{"http://moved:1"}})
	if err != nil {
		t.Fatal(err)
	}
	r := &recovered{id: 77, clusterID: 5, machine: m}
	cfg := &Config{Name: "j", InitialCluster: map[string][]string{"a": {"http://a:1"}, "j": {"http://was:1"}}}
	if err := r.checkIdentity(cfg); err != nil {
		t.Fatal(err)
	}
	cfg.InitialCluster["a"] = []string{"http://elsewhere:1"}
	if err := r.checkIdentity(cfg); !errors.Is(err, ErrForeignDir) {
		t.Fatalf("flags that name no member of its cluster: %v, want ErrForeignDir", err)
	}
}

// Two hosts may be started with the same member's flags, or one host may start again after losing
// its disk. Only the first may get the ID, even if the log does not yet show that it has run.
func TestOnlyOneHostClaimsAnAddedID(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newCluster(t, 3)
		j := newJoiner(t, "j", ms...)
		added, _, err := leaderOf(t, ms...).AddMember(soon(t), []string{j.url()}, false)
		if err != nil {
			t.Fatal(err)
		}
		broken := errors.New("the disk is gone")
		first := j.cfg
		first.FS = vfs.NewFault(vfs.OS(), func(op vfs.Op) error {
			if op.Kind.Changes() && strings.Contains(op.Name, datadir.Log) {
				return broken
			}
			return nil
		})
		if _, err := Open(t.Context(), first); !errors.Is(err, broken) {
			t.Fatalf("the first host: %v", err)
		}
		second := j.cfg
		second.Dir = t.TempDir()
		if _, err := Open(t.Context(), second); !errors.Is(err, join.ErrLostData) {
			t.Fatalf("a second host, with an empty disk: %v, want ErrLostData", err)
		}
		j.open(t)
		j.ready(t)
		if j.ID() != added.ID {
			t.Errorf("the first host runs as %x, want %x", j.ID(), added.ID)
		}
		if _, err := os.Stat(filepath.Join(j.cfg.Dir, datadir.Joiner)); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("the joiner's random name was not deleted: %v", err)
		}
	})
}
