package auth

import (
	"crypto/subtle"

	"github.com/musterhq/muster/internal/identity/enroll"
)

func (s *State) createToken(t *NewToken, user string, now int64) (*State, error) {
	if err := checkNewToken(t); err != nil {
		return nil, err
	}
	g := enroll.Grant{
		ID: t.Grant.ID, Secret: t.Grant.Secret, Kind: t.Grant.Kind, Name: t.Grant.Name, Uses: t.Grant.Uses, Addresses: t.Grant.Addresses,
		By:      creatorName(user),
		Created: now, Expires: now + int64(t.TTL), Serial: s.enrolled.lastSerial + 1,
	}
	var err error
	if g.Rights, err = s.checkRights(g.Kind, t.Grant.Rights); err != nil {
		return nil, err
	}
	if err := s.checkNotUser(g.Kind, g.Name); err != nil {
		return nil, err
	}
	if old := s.Grant(g.ID); old != nil {
		if old.Secret == g.Secret {
			return s, nil
		}
		return nil, refuse(enroll.Malformed, "another token has the ID %s: create the token again", g.ID)
	}
	n := s.amend()
	n.enrolled.prune(now)
	if len(n.enrolled.grants) >= maxTokens {
		n.enrolled.makeRoom(now)
	}
	if len(n.enrolled.grants) >= maxTokens {
		return nil, refuse(enroll.LimitReached, "the cluster has %d usable tokens, which is the limit: revoke some with 'muster ctl token revoke'", maxTokens)
	}
	n.enrolled.lastSerial = g.Serial
	n.enrolled.putGrant(&g)
	return n, nil
}

func checkNewToken(t *NewToken) error {
	g := &t.Grant
	if err := checkKind(g.Kind); err != nil {
		return err
	}
	switch err := enroll.CheckName(g.Kind, g.Name); {
	case g.Name != "" && err != nil:
		return refuse(enroll.Malformed, "%v", err)
	case !isHex(g.ID) || len(g.ID) > maxTokenID || !isDigest(g.Secret):
		return refuse(enroll.Malformed, "the token's ID or the digest of its secret is malformed")
	case g.Uses < 1 || g.Uses > maxIdentities:
		return refuse(enroll.Malformed, "a token cannot have %d uses: set --uses to a number from 1 to %d", g.Uses, maxIdentities)
	case t.TTL <= 0 || t.TTL > maxTokenTTL:
		return refuse(enroll.Malformed, "a token cannot last %v: set --ttl to a positive duration of at most a year (%.0fh)", t.TTL, maxTokenTTL.Hours())
	}
	return nil
}

func (s *State) revokeToken(id string, now int64) (*State, error) {
	old := s.Grant(id)
	if old == nil {
		// The ID is not quoted, because the caller may have passed a whole token by mistake.
		return nil, refuse(enroll.TokenUnknown, "no token has this ID: run 'muster ctl token list'")
	}
	if old.Revoked != 0 {
		return s, nil
	}
	n, g := s.amend(), *old
	g.Revoked = now
	n.enrolled.putGrant(&g)
	return n, nil
}

func (s *State) redeem(r *Redemption, now, rev int64) (*State, error) {
	g, err := s.grantFor(r)
	if err != nil {
		return nil, err
	}
	old := s.Identity(enroll.User(r.Kind, r.Name))
	admitted := s.Admits(enroll.User(r.Kind, r.Name), r.Key)
	switch {
	case admitted && old.Token == g.ID:
		return s, nil
	case g.Used >= g.Uses:
		return nil, refuse(enroll.TokenSpent, "the enrollment token %s is spent (used %d of %d times): %s", g.ID, g.Used, g.Uses, s.replaceToken(g, old))
	case now >= g.Expires:
		return nil, refuse(enroll.TokenExpired, "the enrollment token %s expired at %s: %s",
			g.ID, formatTime(g.Expires), s.reviveToken(g, old))
	case g.Suspended:
		return nil, refuse(enroll.TokenUnknown,
			"the enrollment token %s is suspended, like all that predate a restore: %s",
			g.ID, s.reviveToken(g, old))
	case admitted && g.Name == "":
		// The machine enrolled with another token, but failed to store its certificate.
		return s, nil
	}
	if err := s.checkNewKey(r.Kind, r.Name, r.Key); err != nil {
		return nil, err
	}
	if err := s.checkTakeover(old, g); err != nil {
		return nil, err
	}
	n, err := s.withIdentity(enroll.Identity{Kind: r.Kind, Name: r.Name, Key: r.Key, Rights: g.Rights, Token: g.ID}, now, rev)
	if err != nil {
		return nil, err
	}
	used := *g
	used.Used++
	n.enrolled.putGrant(&used)
	return n, nil
}

// grantFor returns the record of a redemption's token, if the token is genuine, is not revoked and
// fits the identity. A caller without the secret learns nothing about tokens or names.
func (s *State) grantFor(r *Redemption) (*enroll.Grant, error) {
	if err := checkIdentity(r.Kind, r.Name, r.Key); err != nil {
		return nil, err
	}
	switch g := s.Grant(r.Token); {
	case g == nil || subtle.ConstantTimeCompare([]byte(g.Secret), []byte(r.Secret)) != 1:
		return nil, refuse(enroll.TokenUnknown, "the cluster does not know this enrollment token, "+
			"which may have expired long ago or predate a restore: %s", enroll.AskForRights(r.Kind, ""))
	case g.Revoked != 0:
		return nil, refuse(enroll.TokenRevoked, "the enrollment token %s was revoked at %s: %s", g.ID, formatTime(g.Revoked), s.replaceToken(g, s.Identity(enroll.User(r.Kind, r.Name))))
	case g.Kind != r.Kind:
		return nil, refuse(enroll.TokenMismatch, "the enrollment token %s is for %ss, not for %ss: %s",
			g.ID, g.Kind, r.Kind, enroll.AskForRights(r.Kind, ""))
	case g.Name != "" && g.Name != r.Name:
		return nil, refuse(enroll.TokenMismatch,
			"the enrollment token %s is for the name %s, not for %s: use that name, or %s",
			g.ID, g.Name, r.Name, s.adviseToken(r.Kind, r.Name))
	default:
		return g, nil
	}
}

// checkTakeover returns an error unless the token g may take the name of old, which may be nil.
//
// A machine that lost the name may still have any token from before that moment, so those tokens are
// refused. The exception is the token that the current holder enrolled with. A token with a name and
// several uses exists so that one machine can be reinstalled several times.
func (s *State) checkTakeover(old *enroll.Identity, g *enroll.Grant) error {
	if old == nil {
		return nil
	}
	remedy := enroll.AdviseToken(old.Kind, old.Name)
	if g.Name != "" {
		remedy = s.repeatToken(g)
	}
	switch {
	case old.Revoked != 0 && g.Serial <= old.Fence:
		return refuse(enroll.NameTaken, "%s was revoked at %s, after this token was created: to enroll it again, %s", old.User(), formatTime(old.Revoked), remedy)
	case g.Name == "" && needsNamedToken(old):
		return refuse(enroll.NameTaken, "%s was revoked at %s, and this token was not made for that name: to enroll it again, %s", old.User(), formatTime(old.Revoked), remedy)
	case old.Revoked != 0, g.Name == "" && isFree(old):
		return nil
	case g.Name == "" && g.Ephemeral > 0 && old.Ephemeral > 0:
		// The machine keeps trying, because its predecessor may only just have gone.
		return refuse(enroll.Unavailable, "%s still belongs to another host: waiting until that host has left, "+
			"or has been lost for %v; if both hosts run, choose another name; "+
			"if 'muster agent' already runs on this host, add the services to that agent", old.User(), old.Ephemeral)
	case g.Name == "":
		return refuse(enroll.NameTaken, "%s is already enrolled with another key: choose another name, or, "+
			"to replace it, %s, which revokes the other key even if it is in use", old.User(), remedy)
	case g.Serial <= old.Fence && g.ID != old.Token:
		return refuse(enroll.NameTaken, "%s has enrolled with a newer token, or was revoked or replaced after this token was created: to replace it again, %s", old.User(), remedy)
	}
	return nil
}

// needsNamedToken reports whether id is revoked, and only a token made for its name may enroll the
// name again. A removed member and a fleet whose CAs were reset need no such token. One token can
// therefore enroll a whole fleet again.
func needsNamedToken(id *enroll.Identity) bool {
	return id.Revoked != 0 && !id.Reset && id.Kind != enroll.Member
}

// replaceToken returns the remedy for a token that can no longer be used. old is the identity that
// has the requested name, or nil.
func (s *State) replaceToken(g *enroll.Grant, old *enroll.Identity) string {
	if g.Name == "" && old != nil && (old.Revoked == 0 || needsNamedToken(old)) && old.Kind == g.Kind {
		return s.repeatToken(g) + " for another name, or, to replace " + old.User() + ", " +
			enroll.AdviseToken(old.Kind, old.Name)
	}
	return s.repeatToken(g)
}

// repeatToken returns the advice to create a token like g. It repeats g's rights, because the new
// token would otherwise get the default ones or inherit those of the identity, which may be wider.
// It does not if g was revoked, if a newer token has set the identity's rights, or if the identity
// is a link, whose role is shared.
func (s *State) repeatToken(g *enroll.Grant) string {
	id := s.Identity(enroll.User(g.Kind, g.Name))
	superseded := false
	if id != nil {
		last := s.Grant(id.Token)
		superseded = g.Kind == enroll.Link || (last != nil && last.Serial > g.Serial)
	}
	if g.Revoked != 0 || superseded {
		return s.adviseToken(g.Kind, g.Name)
	}
	return enroll.AdviseToken(g.Kind, g.Name, g.Flags(g.Kind, g.Name != "")...)
}

// adviseToken returns the advice to create a token for a name, which may be empty. The token
// inherits the rights of the identity with that name. If there is none, the advice asks for them.
func (s *State) adviseToken(kind enroll.Kind, name string) string {
	if s.Identity(enroll.User(kind, name)) == nil {
		return enroll.AskForRights(kind, name)
	}
	return enroll.AdviseToken(kind, name)
}

// hasUses reports whether g can enroll another identity before it expires.
func hasUses(g *enroll.Grant) bool { return g.Used < g.Uses && g.Revoked == 0 }

// WithoutUnspentTokens returns the state for a cluster that is restored from a backup of s. Tokens
// that had uses left may have been spent or revoked after the backup was taken.
func (s *State) WithoutUnspentTokens() *State {
	n := s.amend()
	n.enrolled.dropGrants(hasUses)
	return n
}
