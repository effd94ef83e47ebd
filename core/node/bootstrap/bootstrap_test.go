package bootstrap_test

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"testing"

	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/bootstrap"
	"github.com/musterhq/muster/core/node/join"
	"github.com/musterhq/muster/internal/files/vfs"
)

func TestInitialMemberThatLostItsDataIsRejected(t *testing.T) {
	t.Parallel()
	cluster := map[string][]string{"a": {"http://a:1"}, "b": {"http://b:1"}, "c": {"http://c:1"}}
	members, self, clusterID, err := membership.InitialMembers(cluster, "t", "a")
	if err != nil {
		t.Fatal(err)
	}
	i := slices.IndexFunc(members, func(m membership.Member) bool { return m.ID == self })
	named := slices.Clone(members)
	named[i].Name = "a"
	old, _, oldID, err := membership.InitialMembers(cluster, "older", "a")
	if err != nil {
		t.Fatal(err)
	}
	for i := range old {
		old[i].Name = "old"
	}
	for name, tc := range map[string]struct {
		info join.Info
		err  error
	}{
		"the others are new, too":                                 {join.Info{ClusterID: clusterID, Members: members}, nil},
		"another knows its name":                                  {join.Info{ClusterID: clusterID, Members: named}, join.ErrLostData},
		"another has its name in its log":                         {join.Info{ClusterID: clusterID, Members: members, Ran: []uint64{self}}, join.ErrLostData},
		"another knows of its removal":                            {join.Info{ClusterID: clusterID, Members: slices.Delete(slices.Clone(members), i, i+1), Removed: []uint64{self}}, join.ErrLostData},
		"it was one of a cluster bootstrapped by a single member": {join.Info{ClusterID: 9, Members: named}, join.ErrLostData},
		"an older cluster of another token is up":                 {join.Info{ClusterID: oldID, Members: old}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cfg := &join.Config{
				FS: vfs.NewMem(), Dir: ".",
				Name: "a", InitialCluster: maps.Clone(cluster), Logger: slog.New(slog.DiscardHandler),
				Ask: func(_ context.Context, url string) ([]byte, error) {
					info := tc.info
					if url != "http://c:1" {
						// the member has never run
						info = join.Info{ClusterID: clusterID, Members: members}
					}
					info.Version, info.Self = join.InfoVersion, 1
					return json.Marshal(info)
				},
			}
			ckpts, err := checkpoint.OpenDir(checkpoint.Config{FS: vfs.NewMem(), Dir: "checkpoints"})
			if err != nil {
				t.Fatal(err)
			}
			m, err := bootstrap.Begin(t.Context(), cfg, "t", machine.Config{}, ckpts)
			if !errors.Is(err, tc.err) {
				t.Fatalf("got %v, want %v", err, tc.err)
			}
			if saved := len(ckpts.List()); err == nil && (saved != 1 || len(m.Publish().Members) != 3) || err != nil && saved != 0 {
				t.Errorf("%d checkpoints, %v", saved, err)
			}
		})
	}
}

func TestLoneBootstrapStopsPermanentlyIfOldClusterKnowsIt(t *testing.T) {
	info := join.Info{Version: join.InfoVersion, ClusterID: 9, Self: 2, Members: []membership.Member{
		{ID: 1, Name: "a", PeerURLs: []string{"http://a:1"}}, {ID: 2, Name: "b", PeerURLs: []string{"http://b:1"}},
	}}
	cfg := &join.Config{Name: "a", FS: vfs.NewMem(), Dir: ".", Ask: func(context.Context, string) ([]byte, error) { return json.Marshal(info) }}
	f, own, err := bootstrap.Alone(cfg)
	if err != nil {
		t.Fatal(err)
	}
	at := []string{"http://b:1"}
	for _, c := range []struct {
		what          string
		self, cluster uint64
		want          error
	}{
		{"another cluster that doesn't know it", 3, own, nil},
		{"its own cluster", 1, 9, nil},
		{"the cluster that it ran in", 1, own, join.ErrLostData},
	} {
		if err := f.CheckForeignPeer(t.Context(), c.self, c.cluster, at); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", c.what, err, c.want)
		}
		if _, err := bootstrap.Load(cfg); !errors.Is(err, c.want) {
			t.Errorf("the next start after %s: %v, want %v", c.what, err, c.want)
		}
	}
	if err := (*bootstrap.Guard)(nil).CheckForeignPeer(t.Context(), 1, own, at); err != nil {
		t.Errorf("a member that did not bootstrap alone: %v", err)
	}
}
