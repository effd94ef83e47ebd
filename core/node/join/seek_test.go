package join

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
)

// A member without a name in the member list may already have run, and lost its disk before it
// published its name. Another host must not take over its ID, because that host would lack the log
// entries that the member acknowledged.
func TestSelfJoinerUsesOnlyItsOwnID(t *testing.T) {
	urls := []string{"http://b:1"}
	cfg := &Config{Name: "b", InitialCluster: map[string][]string{"b": urls}, JoinPeers: []string{"http://a:1"}, Visitor: "second life"}
	for visitor, want := range map[string]error{"first life": ErrNotAdded, "second life": nil} {
		info := Info{ClusterID: 1, Self: 1, Index: 9, Settled: true, Members: []membership.Member{
			{ID: 1, Name: "a", PeerURLs: []string{"http://a:1"}}, {ID: visitorID(urls, visitor), PeerURLs: urls, IsLearner: true},
		}}
		if m, _, err := FindSelf(cfg, []Info{info}); !errors.Is(err, want) {
			t.Errorf("added in its %s: takes %x, %v; want %v", visitor, m.ID, err, want)
		}
	}
}

// A joining member retries four times a second while it waits for a learner slot. These retries
// must not cause raft proposals.
func TestWaitingForLearnerSlotProposesNothing(t *testing.T) {
	learner := membership.Member{ID: 2, PeerURLs: []string{"http://b:1"}, IsLearner: true}
	m, err := machine.New(machine.Config{}, membership.Member{ID: 1, Name: "a", PeerURLs: []string{"http://a:1"}}, learner)
	if err != nil {
		t.Fatal(err)
	}
	if c, _, err := NextChange(m.Publish(), "c", []string{"http://c:1"}, "visitor"); !errors.Is(err, membership.ErrTooManyLearners) {
		t.Errorf("%+v is proposed, %v; want ErrTooManyLearners", c, err)
	}
}

func TestSeekBootstrapsJoinsWaitsOrFails(t *testing.T) {
	waiting, foreign, closed := Info{Visitor: "other", Founder: "j"}, listOf(2), listOf(1)
	foreign.ClusterID, closed.Admits = 9, false
	both := func(more ...membership.Member) answers {
		return answers{"a": listOf(1, more...), "b": listOf(2, more...)}
	}
	added := at(visitorID([]string{"j"}, "visitor"), "", "j")
	for name, tc := range map[string]struct {
		list           string // value of --join
		others         string // value of --join-others
		expect         int
		peers          answers
		existing, once bool
		aSays          error // response of member "a" to a join request; member "b" accepts

		applies           string
		bootstraps, waits bool
		err               error
	}{
		"first, and no peer has data":   {list: "j a", peers: answers{"a": waiting}, bootstraps: true},
		"it hears itself":               {list: "j a", peers: answers{"a": {Visitor: "visitor"}}, bootstraps: true},
		"one is silent":                 {list: "j a b", peers: answers{"a": waiting}, waits: true, err: ErrNoCluster},
		"another is silent":             {list: "j", others: "a", bootstraps: true},
		"an expected one is silent":     {list: "j a", others: "b", expect: 3, peers: answers{"a": waiting}, waits: true, err: ErrNoCluster},
		"all expected have no data":     {list: "j", others: "a b", expect: 2, peers: answers{"a": waiting}, bootstraps: true},
		"only others have the cluster":  {list: "j", others: "a b", peers: both(), applies: "a"},
		"it looks once":                 {list: "j a", once: true, err: ErrNoCluster},
		"one waits to be brought up":    {list: "j a", peers: answers{"a": {}}, waits: true, err: ErrNoCluster},
		"the cluster is said to exist":  {list: "j a", peers: answers{"a": waiting}, existing: true, waits: true, err: ErrNoCluster},
		"another is first":              {list: "a j", peers: answers{"a": {Visitor: "other", Founder: "a"}}, waits: true, err: ErrNoCluster},
		"the lists differ":              {list: "a j", peers: answers{"a": waiting}, err: ErrTwoLists},
		"a later release":               {list: "j a", peers: answers{"a": {Version: InfoVersion + 1}}, err: ErrTooOld},
		"two clusters":                  {list: "a b", peers: answers{"a": listOf(1), "b": foreign}, err: ErrTwoClusters},
		"another name at its URL":       {list: "a", peers: both(at(3, "k", "j")), err: ErrOtherName},
		"no member admits":              {list: "a", peers: answers{"a": closed}, err: ErrNotAdmitted},
		"only the second admits":        {list: "a b", peers: answers{"a": closed, "b": listOf(2)}, applies: "b"},
		"first, but there is a cluster": {list: "j a b", peers: both(), applies: "a"},
		"it has lost its disk":          {list: "a", peers: both(at(3, "j", "j")), applies: "a"},
		"it was added already":          {list: "a", peers: both(added)},
		"too few vouch for that":        {list: "a", peers: answers{"a": listOf(1, added)}, waits: true, err: ErrTooFewPeers},
		"it has just been added":        {list: "a", peers: both(), once: true, applies: "a", err: ErrNotAdded},
		"the first can't now":           {list: "a b", peers: both(), aSays: ErrWrongURL, applies: "ab"},
		"the first rejects it finally":  {list: "a b", peers: both(), aSays: ErrNameTaken, applies: "a", err: errDenied},
	} {
		synctest.Test(t, func(t *testing.T) {
			cfg, applies, reasons := joinerAmong(t, tc.peers), "", 0
			cfg.JoinPeers, cfg.Join, cfg.SeekOnce, cfg.WaitsFor = strings.Fields(tc.list), tc.existing, tc.once, func(string) { reasons++ }
			cfg.JoinOthers, cfg.JoinExpect = strings.Fields(tc.others), tc.expect
			cfg.Introduce = func(_ context.Context, url string, request []byte) ([]byte, error) {
				applies += url
				if url == "a" && tc.aSays != nil {
					return EncodeResponse(tc.aSays, ErrNameTaken), nil
				}
				if string(request) == `{"name":"j","visitor":"visitor"}` {
					tc.peers["a"], tc.peers["b"] = listOf(1, added), listOf(2, added)
				}
				return EncodeResponse(nil), nil
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			bootstraps, err := Seek(ctx, cfg)
			if bootstraps != tc.bootstraps || !errors.Is(err, tc.err) || applies != tc.applies || (ctx.Err() != nil) != tc.waits || tc.waits && reasons != 1 {
				t.Errorf("%s: bootstraps: %t, %v; sent requests to %q, reported %d reasons and waited until %v", name, bootstraps, err, applies, reasons, ctx.Err())
			}
		})
	}
}

func TestEachStartSeeksUnderAnotherName(t *testing.T) {
	names := map[string]bool{"": true}
	for range 2 {
		cfg := joinerAmong(t, nil)
		cfg.JoinPeers, cfg.Visitor = []string{"j"}, ""
		if _, err := Seek(t.Context(), cfg); err != nil || names[cfg.Visitor] {
			t.Errorf("as %q: %v", cfg.Visitor, err)
		}
		names[cfg.Visitor] = true
	}
}
