package doctor

import (
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/node"
)

// TwoClusters returns the errors in a member's status that report a second cluster.
func TwoClusters(st *pb.StatusResponse) (found []string) {
	for _, text := range st.GetErrors() {
		if text, ok := strings.CutPrefix(text, node.TwoClusters); ok {
			found = append(found, text)
		}
	}
	return found
}

// isForeign reports whether a member of another cluster runs in m's place. If m is known to run in
// this cluster, another cluster at its client URL only means that the URL is wrong.
func (e *Exam) isForeign(m *Member) bool {
	refused := func(o *Member) bool { return slices.Contains(o.Status.GetErrors(), node.ForeignPeer(m.ID)) }
	if slices.ContainsFunc(e.Members, refused) {
		return true
	}
	replaced := (m.OtherCluster && !m.Unrelated) || strings.HasPrefix(m.Waits, node.AwaitsOldCluster)
	return replaced && m.Status == nil && !e.isConnected(m)
}

// isRelated reports whether s leads to another copy of this cluster, and not to an unrelated one.
func (s Stray) isRelated() bool {
	return s.Related || strings.HasPrefix(s.Waits, node.AwaitsOldCluster)
}

// withoutOtherCluster returns e without the members and endpoints that checkTwoClusters reports.
func (e *Exam) withoutOtherCluster() *Exam {
	own := *e
	own.Members = slices.DeleteFunc(slices.Clone(e.Members), e.isForeign)
	own.Strays = slices.DeleteFunc(slices.Clone(e.Strays), Stray.isRelated)
	return &own
}

func (e *Exam) checkTwoClusters(add report) {
	reported := map[string]bool{}
	for _, m := range e.Members {
		if e.isForeign(m) {
			add("two_clusters_member", "member", m.name(), "urls", strings.Join(m.PeerURLs, ","))
			reported[node.ForeignPeer(m.ID)] = true
		}
	}
	for _, m := range e.Members {
		for _, text := range TwoClusters(m.Status) {
			if !reported[node.TwoClusters+text] && !e.isForeign(m) {
				add("two_clusters", "member", m.name(), "detail", text)
			}
		}
	}
	for _, s := range e.Strays {
		if s.isRelated() {
			add("two_clusters_endpoint", "endpoint", s.Endpoint)
		}
	}
}
