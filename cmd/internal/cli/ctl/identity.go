package ctl

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
)

func identityCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "identity",
		Short: "List and revoke enrolled members, agents, links and clients",
		Long: `List and revoke enrolled members, agents, links and clients. An identity is written as KIND:NAME,
which is also its user name. These commands require the root role, but an auditor may list.`,
		Example: `  muster ctl identity list
  muster ctl identity revoke client:anne`,
	}
	cmd.AddCommand(identityListCommand(g), identityRevokeCommand(g))
	return cmd
}

func identityListCommand(g *globals) *cobra.Command {
	var kind, token string
	var all bool
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the identities",
		Long: `List the identities: name, state, time of enrollment, expiry of the certificate, permissions and
token. An identity has access until it is revoked, because it can renew even an expired certificate.
"freed" means that an ephemeral host has gone; it may return until another takes its name.`,
		Example: `  muster ctl identity list
  muster ctl identity list --kind agent --token 3f9a1c07be52`,
		Args: noArgs(g),
		RunE: g.runForResult(identitiesResult{}, func(ctx context.Context, v *invocation, _ []string) (_ result, err error) {
			prefix := ""
			if k := enroll.Kind(kind); k.Valid() {
				prefix = enroll.User(k, "")
			} else if v.cmd.Flags().Changed("kind") {
				return nil, badArgs("invalid --kind %.40q: specify member, agent, link or client", kind)
			}
			if v.cmd.Flags().Changed("token") {
				if token, err = tokenID(token); err != nil {
					return nil, err
				}
			}
			ids, err := v.identities(ctx, prefix)
			if err != nil {
				return nil, err
			}
			r := identitiesResult{Identities: []identityRow{}}
			for i := range ids {
				if id := &ids[i]; (all || id.Revoked == 0) && (token == "" || id.Token == token) {
					r.Identities = append(r.Identities, newIdentityRow(id))
				}
			}
			ifEmpty := "No identities. A machine enrolls with a token from 'muster ctl token create --for agent'."
			if len(ids) > 0 || prefix != "" {
				ifEmpty = "No identities match. 'muster ctl identity list --all' lists all."
			}
			return v.listed(r, ifEmpty), nil
		}),
	}
	cmd.Flags().StringVar(&kind, "kind", "", "list only this kind: member, agent, link or client")
	cmd.Flags().StringVar(&token, "token", "", "list only the identities that enrolled with the token of this ID")
	cmd.Flags().BoolVar(&all, "all", false, "include revoked identities")
	complete(cmd, "kind", "member", "agent", "link", "client")
	return cmd
}

// identities returns the identities whose user names start with prefix, including revoked ones.
func (v *invocation) identities(ctx context.Context, prefix string) ([]enroll.Identity, error) {
	return enrolladmin.ListIdentities(prefix, func(q enroll.IdentityQuery) (enroll.IdentityPage, error) {
		return callEnrollment(ctx, v, enrolladmin.IdentityList, q)
	})
}

// findIdentity returns the identity with the given user name, or nil.
func (v *invocation) findIdentity(ctx context.Context, user string) (*enroll.Identity, error) {
	// A name sorts before all others that start with it.
	page, err := callEnrollment(ctx, v, enrolladmin.IdentityList, enroll.IdentityQuery{Prefix: user})
	if err != nil || len(page.Identities) == 0 || page.Identities[0].User() != user {
		return nil, err
	}
	return &page.Identities[0], nil
}

func identityRevokeCommand(g *globals) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use:   "revoke KIND:NAME",
		Short: "End the access of an identity",
		Long: `End the access of an identity. Its requests are rejected and its streams end, although its
certificate has not expired. The host can enroll again only with a new token made for its name.

Revoking a client also revokes the tokens that it created for root, members, backups or one client.
Its other tokens stay in effect, and the command lists them.

A member that is cut off from the majority learns of the revocation only when it catches up. Until
then, it still serves the identity: serializable reads, snapshots, certificate renewal and a
read-only console login.`,
		Example: `  muster ctl identity revoke client:anne`,
		RunE: g.runPrinting(identitiesResult{}, func(ctx context.Context, v *invocation, args []string) error {
			if len(args) != 1 {
				return badArgs("identity revoke needs one argument, the identity as KIND:NAME")
			}
			if _, _, ok := enroll.ParseUser(args[0]); !ok {
				return &failure{code: exitArgs, text: "an identity is written as KIND:NAME, such as client:anne or agent:h12", hint: "'identity list' shows the identities"}
			}
			id, err := v.findIdentity(ctx, args[0])
			if err != nil {
				return err
			} else if id == nil {
				return &failure{code: exitError, text: fmt.Sprintf("there is no identity %q", args[0]), hint: "'identity list' shows the identities"}
			}
			if !force && id.IsAdmin() {
				if err := v.guardAdministrator(ctx, id); err != nil {
					return err
				}
			}
			token, err := v.revokeIdentity(ctx, id)
			v.warnOfUsableToken(token)
			return err
		}),
	}
	cmd.Flags().BoolVar(&force, "force", false, "revoke even your own identity, or the last one with the root role")
	return cmd
}

// isLastAdministrator reports whether no identity other than id has the root role.
func (v *invocation) isLastAdministrator(ctx context.Context, id *enroll.Identity) (bool, error) {
	clients, err := v.identities(ctx, enroll.User(enroll.Client, ""))
	if err != nil {
		return false, err
	}
	isOther := func(other enroll.Identity) bool { return other.Name != id.Name && other.IsAdmin() }
	return !slices.ContainsFunc(clients, isOther), nil
}

// guardAdministrator returns an error if revoking id could lock the operator out.
func (v *invocation) guardAdministrator(ctx context.Context, id *enroll.Identity) error {
	last, err := v.isLastAdministrator(ctx, id)
	if err != nil {
		return err
	}
	if last {
		return &failure{
			code: exitError, text: id.User() + " is the last identity with the root role",
			hint: "enroll another first, with 'token create --for client --role root', or add --force",
		}
	}
	switch caller, err := v.settings().Caller(ctx); {
	case err != nil:
		return err
	case caller == id.User():
		return &failure{code: exitError, text: id.User() + " is the identity that this command uses", hint: "run the command as another administrator, or add --force"}
	}
	return nil
}

// revokeIdentity revokes id, and says what remains to be done. It returns the token with which id
// enrolled, if that has uses left.
func (v *invocation) revokeIdentity(ctx context.Context, id *enroll.Identity) (*enroll.Grant, error) {
	var remaining string
	if id.IsAdmin() || id.Demoted != 0 {
		remaining = v.rootAccessAfterAdmin(ctx, id.User())
	}
	var tokens []enroll.Grant
	if id.Kind == enroll.Client {
		tokens = v.tokensBy(ctx, id.User())
	}
	var ofMember memberTokens
	if id.Kind == enroll.Member {
		ofMember = v.tokensOfMember(ctx, id.Name)
	}
	resp, err := callEnrollment(ctx, v, enrolladmin.IdentityRevoke, id.User())
	if err != nil {
		return nil, err
	}
	err = v.print(identitiesResult{Identities: []identityRow{newIdentityRow(&resp.Identity)}, revoked: true})
	if id.Kind == enroll.Agent {
		v.notef("The instances of %[1]s will be removed within a minute. To stop their traffic now, run\n  muster ctl node drain %[1]s\n", id.Name)
	}
	if id.Kind == enroll.Member {
		v.reportMemberTokens(ofMember)
		v.notef(adviceRemovedMember)
	}
	if id.Kind == enroll.Client {
		v.reportTokensBy(ctx, id.User(), tokens)
		v.advise(remaining)
	}
	return resp.Token, err
}

// warnOfUsableToken warns that the token of a revoked identity has uses left, unless t is nil.
func (v *invocation) warnOfUsableToken(t *enroll.Grant) {
	if t != nil {
		v.notef("Warning: the token that it enrolled with has %d of its %d uses left, so the machine could enroll "+
			"under another name. To prevent that, run\n  muster ctl token revoke %s\n", t.Uses-t.Used, t.Uses, t.ID)
	}
}
