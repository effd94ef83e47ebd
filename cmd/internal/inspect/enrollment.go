package inspect

import (
	"context"
	"time"

	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/core/issuer"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// surveyRotation returns who holds up a CA rotation. It returns the zero Status if there is no
// rotation, and queries no other member then.
func (a *API) surveyRotation(ctx context.Context) enroll.Status {
	if t := a.node.View().Auth.Trust(); t == nil || t.Phase == enroll.Steady {
		return enroll.Status{}
	}
	ctx, cancel := context.WithTimeout(ctx, a.peerWait())
	defer cancel()
	status, _ := a.member.TrustStatus(ctx) // the problem is reported without its laggards
	return status
}

// enrollmentFacts returns the input of the rules about certificates, or nil if the cluster has no
// CAs. The survey may be nil.
func enrollmentFacts(v *machine.View, s *survey) *problem.Enrollment {
	t := v.Auth.Trust()
	if t == nil {
		return nil
	}
	n := &problem.Enrollment{
		Trust: *t, Exposed: issuer.Exposed(v), Identities: v.Auth.Identities(),
		Failures: map[string]string{}, Now: certclock.Now(),
		Tokens:     v.Auth.Grants(),
		Unconfined: !v.Auth.Enabled, StrandedTokens: issuer.StrandedTokens(v, time.Now().UnixNano()),
	}
	n.UnconfirmedAddresses = len(issuer.OwnAddresses(v)) < len(t.Addresses)
	if s == nil {
		return n
	}
	if s.rotation.Trust.Generation == t.Generation {
		n.Lagging, n.LaggingTotal = s.rotation.Lagging, s.rotation.LaggingTotal
	}
	for i, r := range s.replies {
		if r.Health != nil && r.Health.TrustProblem != "" {
			n.Failures[explain.MemberName(s.members, s.members[i].ID)] = r.Health.TrustProblem
		}
	}
	return n
}
