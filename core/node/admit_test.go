package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/join"
	"github.com/musterhq/muster/internal/files/vfs"
)

func TestSelfJoinAndRejoinAfterDiskLoss(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newClusterOn(t, 2, func(c *Config) { c.Admits = true })
		j := newJoiner(t, "j", ms...)
		j.cfg.Join, j.cfg.JoinPeers = false, []string{ms[0].url()}
		var before []uint64
		for life := range 2 {
			j = withEmptyDisk(t, j)
			j.open(t)
			j.ready(t)
			if j.IsLearner() || len(j.Members()) != 3 || !slices.Equal(j.View().RemovedMembers, before) {
				t.Fatalf("start %d: ready with members %+v and removed IDs %x", life, j.Members(), j.View().RemovedMembers)
			}
			before = append(before, j.ID())
			j.stop(t)
		}
	})
}

func TestFirstJoinThatCannotFitIsRefusedWithoutAChange(t *testing.T) {
	t.Parallel()
	for _, way := range []string{"new", "lost disk", "member add"} {
		synctest.Test(t, func(t *testing.T) {
			ms := newClusterOn(t, 2, func(c *Config) { c.Admits, c.NoSync = true, true })
			j := newJoiner(t, "j", ms...)
			if way == "member add" {
				if _, _, err := ms[0].AddMember(soon(t), []string{j.url()}, true); err != nil {
					t.Fatal(err)
				}
			} else {
				j.cfg.Join, j.cfg.JoinPeers = false, []string{ms[0].url()}
			}
			if way == "lost disk" {
				j.open(t)
				j.ready(t)
				j.stop(t)
			}
			ms[0].rewrite(t, 3)
			j.cfg.MemoryWithSwap = 22 << 20

			before, peers := ms[0].Members(), j.cfg.InitialCluster
			replaceHost := func() {
				j.cfg.PeerListeners[0].Close()
				j = withEmptyDisk(t, j)
				j.cfg.InitialCluster = peers
			}
			replaceHost()
			if _, err := Open(t.Context(), j.cfg); !strings.Contains(fmt.Sprint(err), "muster ctl compaction") {
				t.Fatalf("%s: got %v, want the advice to compact", way, err)
			}
			if after := ms[0].Members(); !reflect.DeepEqual(after, before) {
				t.Fatalf("%s: the members changed from %+v to %+v", way, before, after)
			}

			ms[0].compact(t)
			replaceHost()
			j.open(t)
			j.ready(t)
			ms[0].rewrite(t, 3)
			j.stop(t)
			j.cfg.PeerListeners = []net.Listener{listen(j.addr)}
			j.open(t) // a restart is never refused
			j.ready(t)
		})
	}
}

func TestAdmitReportsWhetherErrorIsFinal(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newClusterOn(t, 1, func(c *Config) {
			c.Admits = true
			c.Ask = func(context.Context, string) ([]byte, error) { return join.JoinerInfo("there", "") }
		})[0]
		apply := func(to *member, a join.Request, url, want string, final bool, members int) {
			t.Helper()
			request, _ := json.Marshal(a)
			var got struct {
				Error string
				Final bool
			}
			json.Unmarshal((*peerHandler)(to.Node).Admit(t.Context(), strings.Fields(url), request), &got)
			if !strings.Contains(got.Error, want) || want == "" && got.Error != "" || got.Final != final || len(to.Members()) != members {
				t.Fatalf("%+v: got %+v, want %q; there are %d members", a, got, want, len(to.Members()))
			}
		}
		const url = "http://j.test:1"
		j := join.Request{Name: "j", Visitor: "there"}
		apply(newCluster(t, 1)[0], j, url, join.ErrNotAdmitted.Error(), true, 1)
		apply(m, j, "", "must include a name", false, 1)
		apply(m, join.Request{Visitor: "there"}, url, "must include a name", false, 1)
		apply(m, join.Request{Name: "m0", Visitor: "there"}, url, join.ErrNameTaken.Error(), true, 1)
		apply(m, j, m.url(), join.ErrOtherName.Error(), true, 1)
		apply(m, j, url, "", false, 2)
		apply(m, j, url, "", false, 2)
		apply(m, join.Request{Name: "j", Visitor: "elsewhere"}, url, join.ErrWrongURL.Error(), false, 2)
		apply(m, join.Request{Name: "m0", Visitor: "there"}, m.url(), ErrNotEnoughStarted.Error(), false, 2)
		id := m.View().ConfState.GetLearners()[0]
		if _, err := m.RemoveMember(soon(t), id); err != nil {
			t.Fatal(err)
		}
		apply(m, j, url, join.ErrRemovedEarly.Error(), true, 1)
		apply(m, join.Request{Claim: id}, url, "was removed", true, 1)
		apply(m, join.Request{Claim: m.ID()}, url, join.ErrLostData.Error(), true, 1)
		// A claim of an unknown ID is accepted, because the queried member may not have applied the
		// joiner's addition yet.
		apply(m, join.Request{Claim: 42}, url, "", false, 1)
	})
}

func TestConcurrentJoinRequestsAddOneMember(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		urls, a := []string{"http://j.test:1"}, join.Request{Name: "j"}
		var meanwhile *member
		ms := newClusterOn(t, 2, func(c *Config) {
			c.Admits = true
			c.Ask = func(ctx context.Context, _ string) ([]byte, error) {
				if other := meanwhile; other != nil {
					meanwhile = nil
					if err := other.admit(ctx, urls, a); err != nil {
						return nil, err
					}
				}
				return join.JoinerInfo(a.Visitor, "")
			}
		})
		for _, a.Visitor = range []string{"first life", "second life"} {
			meanwhile = ms[1]
			if err := ms[0].admit(t.Context(), urls, a); err != nil || len(ms[0].Members()) != 3 {
				t.Fatalf("%s: %v, among %+v", a.Visitor, err, ms[0].Members())
			}
		}
	})
}

// openAs opens a member on the given disk: the initial member if name is "a", or the joining member
// if it is "b". The other member responds to queries with info.
func openAs(t *testing.T, name string, disk vfs.FS, info *join.Info) (*Member, error) {
	return OpenMember(t.Context(), Config{
		Name: name, Dir: "data", FS: disk, SegmentBytes: 64 << 10, Join: name == "b", Dial: dial,
		InitialCluster: map[string][]string{"a": {"http://a:1"}, "b": {"http://b:1"}},
		Ask:            func(context.Context, string) ([]byte, error) { return json.Marshal(info) },
		Introduce:      acceptClaim,
	}, newNopHub, counting)
}

func acceptClaim(context.Context, string, []byte) ([]byte, error) {
	return join.EncodeResponse(nil), nil
}

func TestJoinerWithoutStateRechecksMembership(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*join.Info)
		peers  int
		want   error
	}{
		"it is":                     {func(*join.Info) {}, 2, nil},
		"no peer knows the members": {func(i *join.Info) { i.Members = nil }, 0, nil},
		"the peer lags":             {func(i *join.Info) { i.Members = i.Members[:1] }, 0, nil},
		"it was removed":            {func(i *join.Info) { i.Members, i.Removed = i.Members[:1], []uint64{2} }, 0, ErrRemoved},
		"another cluster":           {func(i *join.Info) { i.ClusterID++ }, 0, ErrForeignDir},
		"a later release":           {func(i *join.Info) { i.Level = machine.Latest + 1 }, 0, join.ErrTooOld},
	} {
		disk, info := vfs.NewMem(), &join.Info{Version: join.InfoVersion, ClusterID: 5, Self: 1, Members: []membership.Member{
			{ID: 1, Name: "a", PeerURLs: []string{"http://a:1"}}, {ID: 2, PeerURLs: []string{"http://b:1"}},
		}}
		m, err := openAs(t, "b", disk, info)
		if err != nil {
			t.Fatal(err)
		}
		m.Release()
		tc.change(info)
		if m, err = openAs(t, "b", disk, info); !errors.Is(err, tc.want) {
			t.Fatalf("%s: %v, want %v", name, err, tc.want)
		}
		if err == nil {
			m.Release()
			if len(m.Peers()) != tc.peers {
				t.Errorf("%s: its peers are %v", name, m.Peers())
			}
		}
	}
}

func TestInfoReflectsUnappliedEntries(t *testing.T) {
	m, err := openAs(t, "a", vfs.NewMem(), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer m.Release()
	tells := func(when string, settled bool, ran ...uint64) {
		t.Helper()
		var info join.Info
		b, err := m.Info()
		if err := errors.Join(err, json.Unmarshal(b, &info)); err != nil || info.Settled != settled || !slices.Equal(info.Ran, ran) || info.Index != m.View().Index {
			t.Errorf("%s: %s, %v", when, b, err)
		}
	}
	at, id := m.View().Index, m.View().Members[1].ID
	removal := membership.Change{Op: membership.Remove, Member: membership.Member{ID: id}}
	m.tail.record([]*raftpb.Entry{changeEntry(t, at, removal)})
	tells("a change that is applied", true)
	m.tail.record([]*raftpb.Entry{changeEntry(t, at+1, removal)})
	tells("one that is not", false)
	name := NewBatch(64, time.Hour)
	name.Add(&machine.Command{Kind: machine.MemberAttributes, ID: 1, Member: id})
	m.tail.record([]*raftpb.Entry{{Index: new(at + 2), Data: name.Data}})
	tells("a name behind it", false, id)
	m.tail.record([]*raftpb.Entry{{Index: new(at + 2)}})
	tells("the name is overwritten", false)
	m.tail.record([]*raftpb.Entry{{Index: new(at + 1)}})
	tells("the change is overwritten", true)
	m.Step.contacts.recordMessage(id)
	tells("a member was heard", true, id)
	m.Step.restoring.Add(1)
	if b, err := m.Info(); err == nil {
		t.Errorf("while a checkpoint is loaded: %s", b)
	}
}
