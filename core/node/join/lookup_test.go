package join

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/internal/files/vfs"
)

func TestJoinerNeedsEnoughConfirmations(t *testing.T) {
	t.Parallel()
	urls := []string{"http://j:1"}
	voter := func(id uint64, name string) membership.Member {
		return membership.Member{ID: id, Name: name, PeerURLs: []string{"http://" + name + ":1"}}
	}
	a, b, c := voter(1, "a"), voter(2, "b"), voter(3, "c")
	old, added := membership.Member{ID: 76, PeerURLs: urls}, membership.Member{ID: 77, PeerURLs: urls}
	ran, learner := membership.Member{ID: 77, Name: "j", PeerURLs: urls}, membership.Member{ID: 77, PeerURLs: urls, IsLearner: true}
	type (
		members = []membership.Member
		infos   = map[string]Info
	)
	lags := Info{Self: 1, Index: 5, Settled: true, Members: members{a, b, old}}
	tests := map[string]struct {
		flags members
		infos infos
		want  uint64
		err   error
	}{
		"the only one that lags": {members{a, b}, infos{"a": lags}, 0, ErrTooFewPeers},
		"one that lags and one that knows better": {members{a, b}, infos{
			"a": lags, "b": {Self: 2, Index: 9, Settled: true, Members: members{a, b, added}, Removed: []uint64{76}},
		}, 77, nil},
		"one that lags and one that knows of the removal alone": {members{a, b}, infos{
			"a": lags, "b": {Self: 2, Index: 8, Settled: true, Members: members{a, b}, Removed: []uint64{76}},
		}, 0, ErrNotAdded},
		"one that lags and one with a change it has yet to apply": {members{a, b}, infos{
			"a": lags, "b": {Self: 2, Index: 5, Members: members{a, b, old}},
		}, 0, ErrTooFewPeers},
		"the one member there is, in whose log stands a change": {members{a}, infos{"a": {Self: 1, Index: 5, Members: members{a, added}}}, 77, nil},
		"the one member there is":                               {members{a}, infos{"a": {Self: 1, Index: 5, Settled: true, Members: members{a, added}}}, 77, nil},
		"two of three":                                          {members{a, b, c}, infos{"a": {Self: 1, Settled: true, Members: members{a, b, c, added}}, "b": {Self: 2, Settled: true, Members: members{a, b, c, added}}}, 77, nil},
		"itself first in the list":                              {members{a}, infos{"a": {Self: 1, Settled: true, Members: members{added, a}}}, 77, nil},
		"one of three":                                          {members{a, b, c}, infos{"a": {Self: 1, Settled: true, Members: members{a, b, c, added}}}, 0, ErrTooFewPeers},
		"the same one twice":                                    {members{a, b}, infos{"a": {Self: 1, Settled: true, Members: members{a, b, added}}, "b": {Self: 1, Settled: true, Members: members{a, b, added}}}, 0, ErrTooFewPeers},
		"one that was removed":                                  {members{a, b}, infos{"a": {Self: 1, Settled: true, Members: members{a, c, added}}, "b": {Self: 2, Settled: true, Members: members{a, c, added}}}, 0, ErrTooFewPeers},
		"one that the flags do not name":                        {members{a}, infos{"a": {Self: 1, Settled: true, Members: members{a, b, added}}, "b": {Self: 2, Settled: true, Members: members{a, b, added}}}, 77, nil},
		"a learner, by one of three voters":                     {members{a, b, c}, infos{"a": {Self: 1, Settled: true, Members: members{a, b, c, learner}}}, 0, ErrTooFewPeers},
		"a learner, by one and a learner": {members{a, b}, infos{
			"a": {Self: 1, Settled: true, Members: members{a, c, voter(4, "d"), learner, {ID: 2, Name: "b", PeerURLs: b.PeerURLs, IsLearner: true}}},
			"b": {Self: 2, Settled: true, Members: members{a, c, voter(4, "d"), learner, {ID: 2, Name: "b", PeerURLs: b.PeerURLs, IsLearner: true}}},
		}, 0, ErrTooFewPeers},
		"those that know it to have run":                                   {members{a, b}, infos{"a": {Self: 1, Settled: true, Members: members{a, b, ran}}, "b": {Self: 2, Settled: true, Members: members{a, b, ran}}}, 0, ErrLostData},
		"one that has its name in its log":                                 {members{a, b}, infos{"a": {Self: 1, Settled: true, Members: members{a, b, added}, Ran: []uint64{77}}, "b": {Self: 2, Settled: true, Members: members{a, b, added}}}, 0, ErrLostData},
		"those that know it by another name":                               {members{a, b}, infos{"a": {Self: 1, Settled: true, Members: members{a, b, {ID: 77, Name: "k", PeerURLs: urls}}}, "b": {Self: 2, Settled: true, Members: members{a, b, ran}}}, 0, ErrOtherName},
		"one alone that knows it to have run, which may have been another": {members{a, b}, infos{"a": {Self: 1, Settled: true, Members: members{a, b, ran}}}, 0, ErrTooFewPeers},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cfg := &Config{
				// The tiny timeout allows only one attempt.
				Name: "j", Dir: "data", FS: vfs.NewMem(), Join: true, RequestTimeout: time.Nanosecond,
				WaitsFor: func(string) {}, Logger: slog.New(slog.DiscardHandler),
				InitialCluster: map[string][]string{"j": urls},
				Ask: func(_ context.Context, url string) ([]byte, error) {
					info, ok := tc.infos[strings.TrimSuffix(strings.TrimPrefix(url, "http://"), ":1")]
					if !ok {
						return nil, errors.New("no response")
					}
					info.Version, info.ClusterID = InfoVersion, 5
					return json.Marshal(info)
				},
				Introduce: func(context.Context, string, []byte) ([]byte, error) { return EncodeResponse(nil), nil },
			}
			for _, m := range tc.flags {
				cfg.InitialCluster[m.Name] = m.PeerURLs
			}
			if err := vfs.EnsureDir(cfg.FS, cfg.Dir); err != nil {
				t.Fatal(err)
			}
			m, _, err := LookUp(t.Context(), cfg)
			if !errors.Is(err, tc.err) {
				t.Fatalf("got %v, want %v", err, tc.err)
			}
			if err == nil && m.ID != tc.want {
				t.Fatalf("joins as %x, want %x", m.ID, tc.want)
			}
		})
	}
}

func TestOnlyOtherSettledVotersConfirm(t *testing.T) {
	for voters, need := range map[uint64]int{1: 1, 2: 1, 3: 2, 4: 2, 5: 3} {
		members := []membership.Member{{ID: 8, IsLearner: true}}
		for id := range voters {
			members = append(members, at(id+1, ""))
		}
		for _, settled := range []bool{true, false} {
			var infos []Info
			// Two responses from each of the IDs 1 to 9, some of which are not members.
			for id := range uint64(18) {
				infos = append(infos, Info{Self: 1 + id/2, Settled: settled, Members: members})
			}
			have := max(int(voters)-1, 1)
			if !settled && voters != 2 {
				have = 0
			}
			if h, n := countConfirmations(infos, 2); h != have || n != need {
				t.Errorf("%d voters, settled: %t: %d of %d, want %d of %d", voters, settled, h, n, have, need)
			}
		}
	}
}

func TestLookUpRetriesOnlyTransientErrors(t *testing.T) {
	both := func(more ...membership.Member) answers {
		return answers{"a": listOf(1, more...), "b": listOf(2, more...)}
	}
	foreign, heard, noting := listOf(2), listOf(2, at(3, "", "j")), listOf(2, at(visitorID([]string{"j"}, "visitor"), "", "j"))
	foreign.ClusterID, heard.Ran = 9, []uint64{3}
	claimed := answers{"a": listOf(1, noting.Members[2]), "b": noting}
	for name, tc := range map[string]struct {
		peers answers
		tune  func(*Config)
		waits int
		want  error
	}{
		"no response":                {nil, nil, 4, ErrNoPeer},
		"never added":                {both(), nil, 1, ErrNotAdded},
		"the silent one may know it": {answers{"a": listOf(1)}, nil, 4, ErrNotAdded},
		"one has yet to join":        {answers{"a": listOf(1, at(3, "", "j")), "b": {}}, nil, 4, ErrTooFewPeers},
		"it has run":                 {both(at(3, "j", "j")), nil, 0, ErrLostData},
		"the second has heard it":    {answers{"a": listOf(1, at(3, "", "j")), "b": heard}, nil, 0, ErrLostData},
		"another name":               {answers{"a": listOf(1, at(3, "k", "j")), "b": heard}, nil, 0, ErrOtherName},
		"a later release":            {answers{"a": {Version: InfoVersion + 1}}, nil, 0, ErrTooOld},
		"two clusters":               {answers{"a": listOf(1), "b": foreign}, nil, 0, ErrTwoClusters},
		"it can't write":             {claimed, func(c *Config) { c.Dir = "missing" }, 0, errDataDir},
		"one can't note its claim":   {claimed, nil, 4, ErrTooFewPeers},
		"it needs no claim":          {claimed, func(c *Config) { c.JoinPeers, c.InitialCluster = []string{"a"}, map[string][]string{"j": {"j"}} }, 0, nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			cfg, waits := joinerAmong(t, tc.peers), 0
			cfg.InitialCluster["a"], cfg.InitialCluster["b"], cfg.WaitsFor = []string{"a"}, []string{"b"}, func(string) { waits++ }
			cfg.Introduce = func(context.Context, string, []byte) ([]byte, error) {
				return EncodeResponse(errors.New("disk full")), nil
			}
			if tc.tune != nil {
				tc.tune(cfg)
			}
			if _, _, err := LookUp(t.Context(), cfg); !errors.Is(err, tc.want) || waits != tc.waits {
				t.Errorf("%s: %v after %d waits, want %v after %d", name, err, waits, tc.want, tc.waits)
			}
		})
	}
}

func TestUnusableJoinFlagsAreNamedInError(t *testing.T) {
	cfg := joinerAmong(t, nil)
	_, _, alone := LookUp(t.Context(), cfg)
	cfg.Name, cfg.JoinPeers, cfg.SeekOnce = "k", []string{"a"}, true
	_, _, looking := LookUp(t.Context(), cfg)
	_, seeking := Seek(t.Context(), cfg)
	for err, want := range map[error]string{alone: "lists only this member", looking: "correct --name", seeking: "correct --name"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
