package doctor

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/core/node"
)

func TestFailingReadsAreReportedUnlessTheirCauseIs(t *testing.T) {
	failing := func(names string) fault { return on(names, func(m *Member) { m.Reads = node.NotServing }) }
	catchingUp := on("c", func(m *Member) { m.Reads = node.CatchingUp })
	rules{
		"stuck":         {failing("c"), "not_serving(c)"},
		"from inside":   {all(inside, failing("c")), "not_serving(c)"},
		"unknown login": {all(mute("c"), failing("c")), "not_serving(c)"},
		"catching up":   {all(mute("c"), catchingUp), ""},
		"cut off":       {all(cut("c"), failing("c")), "peer_url(c|c|peer-c)"},
		"no leader":     {all(leaderless("abc"), failing("abc")), "no_leader()"},
		"overloaded":    {all(failing("c"), on("c", func(m *Member) { m.Vitals.Overloaded = true })), "overloaded(c)"},
	}.check(t)
}

func TestNoRemedyFavoursOneOfTwoClusters(t *testing.T) {
	const member, endpoint = "two_clusters_member:two_clusters", "two_clusters_endpoint:two_clusters"
	const deferred = " down:two_clusters_first"
	refused := reports("ab", node.ForeignPeer(0xc))
	for name, c := range (rules{
		"from inside": {all(inside, down("c"), refused), member},
		"same IDs":    {all(cut("c"), refused, reports("c", node.TwoClusters+"x")), member},
		"no quorum":   {all(refused, down("bc"), leaderless("a")), member + deferred},
		"reused address": {
			all(down("c"), on("c", func(m *Member) { m.OtherCluster, m.Unrelated = true, true })), "down:down",
		},
		"waiting":     {all(down("c"), on("c", func(m *Member) { m.Waits = node.AwaitsOldCluster })), member},
		"new address": {all(down("c"), strays(Stray{Endpoint: "x", Related: true})), endpoint + deferred},
		"unrelated":   {all(down("c"), strays(Stray{Endpoint: "x"})), "down:down foreign_endpoint:foreign_endpoint"},
	}) {
		e := healthy(3)
		c.fault(e)
		_, troubles := e.Diagnose()
		var kinds []string
		for _, trouble := range troubles {
			kinds = append(kinds, trouble.Problem.Kind+trouble.Remedy.Kind)
		}
		if got := strings.NewReplacer("trouble.", "", "remedy.", ":").Replace(strings.Join(kinds, " ")); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}
