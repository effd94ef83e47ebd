package profile

import (
	"slices"
	"testing"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/testutil/enrolltest"
)

// answerAs makes m answer as a member of the given cluster, which has a quorum.
func answerAs(m *enrolltest.Member, cluster uint64, endpoints ...string) {
	m.SetAnswer(func(_ enrolltest.Call, r *enroll.Response) bool {
		r.Cluster, r.Endpoints, r.Confirmed = cluster, endpoints, true
		return true
	})
}

func goSilent(m *enrolltest.Member) {
	m.SetAnswer(func(enrolltest.Call, *enroll.Response) bool { return false })
}

func requireRenewal(t *testing.T, p *Profile, cluster uint64, endpoints ...string) {
	t.Helper()
	check(t, p.Renew(t.Context()))
	if saved := open(t, p.Dir()); saved.ClusterID() != cluster || !slices.Equal(saved.Endpoints(), endpoints) {
		t.Fatalf("the profile has cluster %d at %v, want %d at %v", saved.ClusterID(), saved.Endpoints(), cluster, endpoints)
	}
}

func TestAProfileMovesToARestoredClusterOnlyOnRequest(t *testing.T) {
	ca := enrolltest.NewCA(nil)
	original, restored := enrolltest.Start(t, ca), enrolltest.Start(t, ca)
	here, there := "https://"+original.Address, "https://"+restored.Address
	answerAs(original, 1, here)
	answerAs(restored, 2, there)
	p := enrollAt(t, original, newDir(t))

	goSilent(original)
	p.Via(there)
	requireRenewal(t, p, 1, here)
	restored.Change(func(s *enrolltest.State) { s.Generation++ })
	wantError(t, p.Renew(t.Context()), "profile renew")

	answerAs(original, 1, here)
	p.MayMoveTo(there)
	for range 10 { // the addresses are tried in random order
		requireRenewal(t, p, 1, here)
	}
	goSilent(original)
	requireRenewal(t, p, 2, there)
}

func TestAProfileReturnsFromACopyAtOneOfItsEndpoints(t *testing.T) {
	ca := enrolltest.NewCA(nil)
	original, restored := enrolltest.Start(t, ca), enrolltest.Start(t, ca)
	here, there := "https://"+original.Address, "https://"+restored.Address
	answerAs(original, 1, here, there)
	answerAs(restored, 2, there)
	p := enrollAt(t, original, newDir(t))
	for range 10 {
		requireRenewal(t, p, 1, here, there)
	}

	goSilent(original)
	requireRenewal(t, p, 2, there, here)
	goSilent(restored)
	answerAs(original, 1, here, there)
	requireRenewal(t, p, 1, here, there)
}

func TestAProfileLeavesAMemberWithoutAQuorumOnlyOnRequest(t *testing.T) {
	ca := enrolltest.NewCA(nil)
	leftover, recovered := enrolltest.Start(t, ca), enrolltest.Start(t, ca)
	here, there := "https://"+leftover.Address, "https://"+recovered.Address
	leftover.SetAnswer(func(_ enrolltest.Call, r *enroll.Response) bool {
		r.Cluster, r.Endpoints, r.Confirmed = 1, []string{here, there}, false
		return true
	})
	answerAs(recovered, 2, there)
	for range 10 { // the addresses are tried in random order
		p := enrollAt(t, leftover, newDir(t))
		requireRenewal(t, p, 1, here, there)
		p.MayMoveTo(there)
		requireRenewal(t, p, 2, there, here)
	}
}

func TestAProfileKeepsItsOnlyWorkingEndpoint(t *testing.T) {
	m := startMember(t)
	balancer, hidden := "https://"+m.Address, "https://"+enrolltest.Broken(t)
	answerAs(m, 1, balancer)
	p := enrollAt(t, m, newDir(t))
	answerAs(m, 1, hidden)
	requireRenewal(t, p, 1, balancer, hidden)
}

func TestAProfileLeavesAnEndpointOnlyIfItsClusterIsSilentThere(t *testing.T) {
	ca := enrolltest.NewCA(nil)
	original, twin := enrolltest.Start(t, ca), enrolltest.Start(t, ca)
	here, there := "https://"+original.Address, "https://"+twin.Address
	answerAs(original, 1, here)
	answerAs(twin, 1, there)
	p := enrollAt(t, original, newDir(t))

	p.Via(there)
	for range 20 { // the addresses are tried in random order
		requireRenewal(t, p, 1, here)
	}
	goSilent(original) // as if the member had moved
	requireRenewal(t, p, 1, there)
}

func TestAProfileReturnsFromACopyToTheMemberThatTheUserNames(t *testing.T) {
	ca := enrolltest.NewCA(nil)
	original, twin := enrolltest.Start(t, ca), enrolltest.Start(t, ca)
	here := "https://" + original.Address
	answerAs(original, 1, here)
	answerAs(twin, 1, "https://"+twin.Address)
	p := enrollAt(t, twin, newDir(t))

	p.MayMoveTo(here)
	requireRenewal(t, p, 1, here)
}
