package auth

import (
	"cmp"

	"github.com/musterhq/muster/internal/identity/enroll"
)

// WithTokensSuspended is WithoutUnspentTokens from feature level 5. It keeps the shared tokens, which are
// hard to replace in machine images, for an administrator to reinstate.
func (s *State) WithTokensSuspended() *State {
	n := s.amend()
	e := &n.enrolled
	e.grants = editRows(&e.sum, e.grants, grantDigest, func(old *enroll.Grant) *enroll.Grant {
		switch {
		case !hasUses(old):
			return old
		case !old.IsShared():
			return nil
		}
		g := *old
		g.Suspended = true
		return &g
	})
	return n
}

func (s *State) reinstate(r *enroll.Reinstatement, now int64) (*State, error) {
	old := s.Grant(r.Token)
	switch {
	case old == nil:
		return nil, refuse(enroll.TokenUnknown, "no token has this ID: run 'muster ctl token list --all'")
	case old.Revoked != 0:
		return nil, refuse(enroll.TokenRevoked, "the token %s was revoked, which is final: %s",
			old.ID, s.repeatToken(old))
	case !hasUses(old):
		return nil, refuse(enroll.TokenSpent, "the token %s is spent: %s", old.ID, s.repeatToken(old))
	case !old.IsShared():
		return nil, refuse(enroll.Malformed, "only a token for several hosts can be reinstated: %s",
			s.repeatToken(old))
	case r.TTL < 0 || r.TTL > maxTokenTTL:
		return nil, refuse(enroll.Malformed, "a token cannot last %v: set --ttl to at most a year", r.TTL)
	case old.Group != "" && s.Group(old.Group) == nil:
		return nil, refuseGroup(old.Group)
	}

	g := *old
	g.Suspended = false
	if r.TTL > 0 || !old.Suspended || now >= old.Expires {
		g.Extended, g.Expires = now, now+int64(cmp.Or(r.TTL, old.Lifetime()))
	}
	if grantDigest(&g) == grantDigest(old) {
		return s, nil
	}
	n := s.amend()
	n.enrolled.putGrant(&g)
	return n, nil
}

// reviveToken is like replaceToken, for a token that has expired or is suspended.
func (s *State) reviveToken(g *enroll.Grant, old *enroll.Identity) string {
	if !g.IsShared() {
		return s.replaceToken(g, old)
	}
	return s.replaceToken(g, old) + ", or run 'muster ctl token reinstate " + g.ID + "'"
}
