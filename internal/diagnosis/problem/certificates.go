package problem

import (
	"cmp"
	"crypto/x509"
	"net/url"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

const (
	// renewalWarning is the longest time before its expiry at which a host's certificate is reported.
	// It is the threshold for the default lifetime, so that raising the lifetime does not make the
	// existing certificates look overdue until the hosts have replaced them.
	renewalWarning = 6 * 24 * time.Hour
	// rotationGrace is how long a rotation may take, counted from the start of the new CA's validity,
	// which is five minutes before its creation.
	rotationGrace = 15 * time.Minute
	// maxListed bounds the machines or tokens that a problem names.
	maxListed = 10
)

// Enrollment holds the facts about enrolled machines and the CAs. Only root may know them.
type Enrollment struct {
	// Status is the zero value if the cluster has no CAs. Its laggards may be missing.
	enroll.Status
	Identities []*enroll.Identity
	Tokens     []*enroll.Grant
	// StrandedTokens holds the IDs of the usable tokens that lead to no member.
	StrandedTokens []string
	// UnconfirmedAddresses is set if the stable addresses date from before a restore or recovery.
	UnconfirmedAddresses bool
	// Unconfined is set if authentication is disabled, which gives each identity full access.
	Unconfined bool
	// Failures holds, by member name, why a member cannot obtain the CA keys or renew its certificates.
	Failures map[string]string
	// Now is the time by the clock that certificates use. Unlike State.Now, it never stops.
	Now time.Time
}

func (e *evaluation) checkCertificates() {
	n := e.Enrollment
	if n == nil {
		return
	}
	for member, failure := range n.Failures {
		e.add(Certificate, Warning, "member/"+url.PathEscape(member), func() Problem {
			return Problem{
				Member: member, Problem: phrase.New("problem.member_cannot_issue", "member", member),
				Cause: phrase.New("cause.member_cannot_issue", "error", quote(failure)), Remedy: phrase.New("remedy.member_cannot_issue"),
			}
		})
	}
	if n.Unconfined {
		e.add(Certificate, Warning, "unconfined", func() Problem {
			return Problem{Problem: phrase.New("problem.unconfined"), Cause: phrase.New("cause.unconfined"), Remedy: phrase.New("remedy.unconfined")}
		})
	}
	e.checkRenewals()
	e.checkRotation()
	e.checkFleetTokens()
	e.checkAdminProfile()
	if len(n.Exposed) > 0 {
		e.add(Certificate, Warning, "exposed", func() Problem {
			return Problem{Problem: phrase.New("problem.ca_exposed", "members", n.Exposed), Cause: phrase.New("cause.ca_exposed"), Remedy: phrase.New("remedy.ca_exposed")}
		})
	}
	if n.UnconfirmedAddresses {
		e.add(Certificate, Warning, "addresses", func() Problem {
			return Problem{
				Problem: phrase.New("problem.address_unconfirmed", "addresses", n.Trust.Addresses),
				Cause:   phrase.New("cause.address_unconfirmed"), Remedy: phrase.New("remedy.address_unconfirmed"),
			}
		})
	}
	if ids := n.StrandedTokens; len(ids) > 0 {
		e.add(Certificate, Warning, "tokens", func() Problem {
			return Problem{
				Problem: phrase.New("problem.tokens_stranded", "count", len(ids), "tokens", ids[:min(len(ids), maxListed)]),
				Cause:   phrase.New("cause.tokens_stranded"), Remedy: phrase.New("remedy.tokens_stranded"),
			}
		})
	}
}

// checkRenewals reports the hosts that are up although their certificates are in the last fifth of
// their lifetime. Agents renew at half of it. A host that is down renews when it returns.
func (e *evaluation) checkRenewals() {
	n := e.Enrollment
	margin := min(renewalWarning, time.Duration(n.Trust.Lifetime)/5)
	var late []*enroll.Identity
	for _, id := range n.Identities {
		if id.Kind != enroll.Agent || id.Revoked != 0 || id.NotAfter == 0 || time.Unix(0, id.NotAfter).Sub(n.Now) > margin {
			continue
		}
		if h, ok := e.Hosts.Get(id.Name); ok && h.State == hostrecord.Up {
			late = append(late, id)
		}
	}
	if len(late) == 0 {
		return
	}
	e.add(Certificate, Warning, "hosts", func() Problem {
		first := slices.MinFunc(late, func(a, b *enroll.Identity) int { return cmp.Compare(a.NotAfter, b.NotAfter) })
		expiry := time.Unix(0, first.NotAfter)
		p := Problem{
			// The certificate may have had another lifetime, so only a past expiry dates the problem.
			Start: Start{e.recorded(expiry).Since, true},
			Cause: phrase.New("cause.not_renewed", "node", first.Name, "time", expiry), Remedy: phrase.New("remedy.not_renewed", "node", first.Name),
		}
		if len(late) == 1 {
			p.Node, p.Problem = first.Name, phrase.New("problem.host_not_renewed", "node", first.Name)
			return p
		}
		for _, id := range late {
			p.Nodes = append(p.Nodes, id.Name)
		}
		p.Problem = phrase.New("problem.hosts_not_renewed", "count", len(late), "nodes", p.Nodes)
		return p
	})
}

func (e *evaluation) checkRotation() {
	n := e.Enrollment
	if n.Trust.Phase == enroll.Steady || n.Trust.Other == nil {
		return
	}
	next := n.Trust.Current
	if n.Trust.Phase == enroll.Trusting {
		next = *n.Trust.Other
	}
	ca, err := x509.ParseCertificate(next.Client)
	if err != nil || n.Now.Sub(ca.NotBefore) < rotationGrace {
		return
	}
	e.add(Certificate, Warning, "rotation", func() Problem {
		p := Problem{
			Start:   Start{e.recorded(ca.NotBefore.Add(rotationGrace)).Since, true},
			Problem: phrase.New("problem.rotation_unfinished"), Cause: phrase.New("cause.rotation_stopped"), Remedy: phrase.New("remedy.rotation_stopped"),
		}
		var users []string
		for _, l := range n.Lagging {
			users = append(users, quote(l.User))
			if kind, name, _ := enroll.ParseUser(l.User); kind == enroll.Agent && enroll.IsNodeName(name) {
				p.Nodes = append(p.Nodes, name)
			}
		}
		if len(users) > 0 {
			p.Cause = phrase.New("cause.rotation_lagging", "count", n.LaggingTotal, "machines", users[:min(len(users), maxListed)])
			p.Remedy = phrase.New("remedy.rotation_lagging")
		}
		return p
	})
}
