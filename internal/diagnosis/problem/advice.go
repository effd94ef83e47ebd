package problem

import (
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/diagnosis/doctor"
	"github.com/musterhq/muster/internal/diagnosis/hosts"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

// maxCopiedInstances is the number of instances in all agents' copies together above which the
// agents should follow only the services that they use.
const maxCopiedInstances = 1_000_000

// Advice returns what the caller should do although nothing is broken. It is not part of the
// problems, so that a new cluster has none.
func Advice(s *State) (advice []doctor.Trouble) {
	// A rotation replaces the CA, so an export would soon be out of date.
	if n := s.Enrollment; n != nil && n.Trust.Generation != 0 && n.Trust.Phase == enroll.Steady && n.Trust.Exported == 0 {
		advice = append(advice, doctor.Trouble{Problem: phrase.New("advice.not_exported"), Remedy: phrase.New("remedy.not_exported")})
	}
	if s.Enrollment != nil {
		advice = append(advice, s.Enrollment.adviseOnFormerAdmins()...)
	}
	if agents, instances := s.wholeCopies(); int64(agents)*int64(instances) > maxCopiedInstances {
		advice = append(advice, doctor.Trouble{
			Problem: phrase.New("advice.follow_used", "hosts", agents, "instances", instances), Remedy: phrase.New("remedy.follow_used"),
		})
	}
	return append(advice, s.adviseOnPauses()...)
}

// wholeCopies returns the number of running agents that copy the whole registry, and the number of
// instances in it. Both are 0 unless the caller may read all hosts and instances.
func (s *State) wholeCopies() (agents, instances int) {
	if s.Registry == nil || !s.mayReadPrefix(hostrecord.HostPrefix) || !s.mayReadPrefix(hosts.InstancePrefix) {
		return 0, 0
	}
	for _, entry := range s.Hosts.Records {
		h := &entry.Record
		if entry.Err == nil && (h.Follow == "" || h.Follow == catalog.FollowAll.String()) && h.State(s.Hosts.Lease(h.Lease)) == hostrecord.Up {
			agents++
		}
	}
	_, instances = s.Registry.Len()
	return agents, instances
}
