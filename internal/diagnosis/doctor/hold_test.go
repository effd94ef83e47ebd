package doctor

import (
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func TestHoldsAreDescribedByValue(t *testing.T) {
	e := &Exam{Members: []*Member{
		{Member: &pb.Member{Name: "a"}, Vitals: &Vitals{ClusterLevel: 2, MaxLevel: 2}},
		{Member: &pb.Member{Name: "b"}, Vitals: &Vitals{ClusterLevel: 1, MaxLevel: 2}}, // b lags behind
		{Member: &pb.Member{Name: "c"}, Vitals: &Vitals{ClusterLevel: 2, MaxLevel: 1}},
		{Member: &pb.Member{Name: "d"}, Vitals: &Vitals{ClusterLevel: 2}},
		{Member: &pb.Member{Name: "down"}},
	}}
	var got []string
	for state := range e.Holds {
		got = append(got, state)
	}
	want := "--max-feature-level 1 on c holds nothing: the cluster has already reached feature level 2.\n" +
		"The feature level is held at 2 by --max-feature-level 2 on a and b."
	if got := strings.Join(got, "\n"); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}
