package issuer

import (
	"cmp"
	"context"
	"net/url"
	"slices"

	"google.golang.org/grpc/codes"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// maxAddresses keeps a token within enroll.MaxToken, even with the longest host names.
const maxAddresses = 16

func (i *Issuer) createToken(ctx context.Context, v *machine.View, r enroll.TokenRequest) (enroll.TokenResponse, error) {
	// A token is useless if no member can sign its certificate.
	if _, err := i.completeKeyring(ctx, v); err != nil {
		return enroll.TokenResponse{}, err
	}
	// A revocation shuts out the tokens that exist by then. The leader revokes a removed member only
	// at its next poll, which must not come after the token for that member's successor.
	if r.Kind == enroll.Member {
		if err := i.revokeRemovedNow(ctx); err != nil {
			return enroll.TokenResponse{}, err
		}
	}
	addresses := tokenAddresses(OwnAddresses(v), i.endpoints(v))
	if len(addresses) == 0 {
		return enroll.TokenResponse{}, fail(codes.FailedPrecondition, "machines enroll over TLS, but no member has an https URL in --advertise-client-urls")
	}
	token := enroll.NewToken(keyring.Pin(v.Auth.Trust().Current.Client), r.Kind, r.Name, addresses[:min(len(addresses), maxAddresses)])
	grant := enroll.Grant{ID: token.ID, Secret: enroll.Sum(token.Secret), Kind: r.Kind, Name: r.Name, Uses: r.Uses, Rights: r.Rights}
	grant.Addresses = token.Addresses
	change := &auth.Change{CreateToken: &auth.NewToken{Grant: grant, TTL: r.TTL}}
	if err := i.propose(ctx, access.From(ctx), change); err != nil {
		return enroll.TokenResponse{}, err
	}
	i.auditChange(ctx, "created an enrollment token", change)
	response := enroll.TokenResponse{Token: token.Encode(), Grant: i.latestGrant(&grant)}
	if OwnAddresses(v) == nil {
		response.Withheld = v.Auth.Trust().Addresses
	}
	return response, nil
}

func listTokens(_ context.Context, v *machine.View, _ enroll.Empty) ([]enroll.Grant, error) {
	grants := make([]enroll.Grant, 0, len(v.Auth.Grants()))
	for _, g := range v.Auth.Grants() {
		grants = append(grants, describeToken(v.Auth, g))
	}
	return grants, nil
}

func (i *Issuer) revokeToken(ctx context.Context, v *machine.View, id string) (enroll.Grant, error) {
	g := v.Auth.Grant(id)
	if g == nil {
		// The ID is not quoted, because it may be a whole token by mistake.
		return enroll.Grant{}, refuse(enroll.TokenUnknown, "the cluster has no token with this ID: see 'muster ctl token list'")
	}
	if g.Revoked == 0 {
		if err := i.propose(ctx, access.From(ctx), &auth.Change{RevokeToken: id}); err != nil {
			return enroll.Grant{}, err
		}
		i.auditChange(ctx, "revoked an enrollment token", &auth.Change{RevokeToken: id})
	}
	return i.latestGrant(g), nil
}

func (i *Issuer) reinstateToken(ctx context.Context, v *machine.View, r enroll.Reinstatement) (enroll.Grant, error) {
	old := v.Auth.Grant(r.Token)
	if old == nil { // the ID stays out of the log, because it may be a whole token
		return enroll.Grant{}, refuse(enroll.TokenUnknown, "no token has this ID: see 'muster ctl token list --all'")
	}
	if err := i.propose(ctx, access.From(ctx), &auth.Change{Reinstate: &r}); err != nil {
		return enroll.Grant{}, err
	}
	i.auditChange(ctx, "reinstated an enrollment token", &auth.Change{Reinstate: &r})
	return i.latestGrant(old), nil
}

// latestGrant returns the record of g in the current view, or g if the record is already gone.
func (i *Issuer) latestGrant(g *enroll.Grant) enroll.Grant {
	s := i.node.View().Auth
	return describeToken(s, cmp.Or(s.Grant(g.ID), g))
}

// describeToken returns g without its secret, and with the rights of its group.
func describeToken(s *auth.State, g *enroll.Grant) enroll.Grant {
	listed := *g
	listed.Secret, listed.Rights = "", s.Resolve(g.Rights)
	return listed
}

// voters returns the voting members, with this member first.
func (i *Issuer) voters(v *machine.View) (voters []membership.Member) {
	for _, m := range v.Members {
		switch {
		case m.IsLearner:
		case m.ID == i.node.ID():
			voters = slices.Insert(voters, 0, m)
		default:
			voters = append(voters, m)
		}
	}
	return voters
}

// endpoints returns the https client URLs of the voting members, with this member's first.
func (i *Issuer) endpoints(v *machine.View) []*url.URL { return clientURLs(i.voters(v)) }

func clientURLs(members []membership.Member) (urls []*url.URL) {
	for _, m := range members {
		for _, text := range m.ClientURLs {
			if u, err := url.Parse(text); err == nil && u.Scheme == "https" {
				urls = append(urls, u)
			}
		}
	}
	return urls
}
