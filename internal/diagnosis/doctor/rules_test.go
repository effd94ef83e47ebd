package doctor

import (
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func TestHungMembersDoNotCountTowardsTheQuorum(t *testing.T) {
	e := Exam{Inside: true, Members: []*Member{
		{Member: &pb.Member{ID: 1, Name: "m1"}, Status: &pb.StatusResponse{}, Vitals: &Vitals{Connected: []uint64{2, 3}}},
		{Member: &pb.Member{ID: 2, Name: "m2"}, Error: "timed out"},
		{Member: &pb.Member{ID: 3, Name: "m3"}, Error: "timed out"},
	}}
	if _, troubles := e.Diagnose(); troubles[0].Problem.Kind != "trouble.no_quorum" {
		t.Errorf("got %v", troubles)
	}
}

func TestFrozenMembersAreNotReportedAsDown(t *testing.T) {
	stalled := on("c", func(m *Member) { m.Stalled = true })
	rules{
		"still connected":        {all(mute("c"), stalled), "frozen(c|client-c)"},
		"no longer connected":    {all(down("c"), stalled), "frozen(c|client-c)"},
		"it breaks the quorum":   {all(down("b"), mute("c"), stalled), "no_quorum(b and c|2|3) down(refused|b|client-b) frozen(c|client-c)"},
		"inside, with no leader": {all(inside, leaderless("a"), mute("bc")), "no_quorum(b, c|2|3) frozen(b|peer-b) frozen(c|peer-c)"},
	}.check(t)
}

func TestReleasesWithTheSameFeaturesAreNoTrouble(t *testing.T) {
	for other, want := range map[string]string{"v0.4.0": "", "v0.4.1": "m1 runs v0.4.0, m2 runs v0.4.1"} {
		status := &pb.StatusResponse{Leader: 1}
		e := Exam{Members: []*Member{
			{Member: &pb.Member{ID: 1, Name: "m1"}, Status: status, Vitals: &Vitals{Connected: []uint64{2}, Release: "v0.4.0"}},
			{Member: &pb.Member{ID: 2, Name: "m2"}, Status: status, Vitals: &Vitals{Connected: []uint64{1}, Release: other}},
		}}
		if _, troubles := e.Diagnose(); len(troubles) > 0 || e.MixedReleases() != want {
			t.Errorf("%s: got %v and %q, want %q", other, troubles, e.MixedReleases(), want)
		}
	}
}
