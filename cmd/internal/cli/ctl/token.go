package ctl

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
)

func tokenCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "token",
		Short: "Create, list and revoke the tokens with which hosts enroll",
		Long: `Create, list and revoke enrollment tokens. A member, agent, link or client trades a token for an
identity, whose certificate then renews itself. These commands require the root role, but an auditor
may list.`,
		Example: `  muster ctl token create --for agent --services web,db > token
  muster ctl token list`,
	}
	cmd.AddCommand(tokenCreateCommand(g), tokenListCommand(g), tokenRevokeCommand(g), tokenReinstateCommand(g))
	return cmd
}

func tokenListCommand(g *globals) *cobra.Command {
	var all bool
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the tokens that can still be used",
		Long: `List the tokens that can still be used: ID, kind, name, state, uses, expiry, permissions and
creator. The list includes those that a restore has suspended. The cluster does not keep the tokens
themselves, so they cannot be shown again.`,
		Example: `  muster ctl token list
  muster ctl token list --all -w json`,
		Args: noArgs(g),
		RunE: g.runForResult(tokensResult{}, func(ctx context.Context, v *invocation, _ []string) (result, error) {
			grants, err := callEnrollment(ctx, v, enrolladmin.TokenList, enroll.Empty{})
			if err != nil {
				return nil, err
			}
			slices.SortStableFunc(grants, func(a, b enroll.Grant) int { return cmp.Compare(a.Created, b.Created) })
			r := tokensResult{Tokens: []tokenRow{}}
			for i := range grants {
				if row := newTokenRow(&grants[i], time.Now()); all || row.State == stateActive ||
					row.State == stateSuspended {
					r.Tokens = append(r.Tokens, row)
				}
			}
			ifEmpty := "No tokens. Create one with 'muster ctl token create --for agent'."
			if len(grants) > 0 {
				ifEmpty = "No usable tokens. Create one with 'muster ctl token create --for agent', or add --all."
			}
			return v.listed(r, ifEmpty), nil
		}),
	}
	cmd.Flags().BoolVar(&all, "all", false, "include spent, expired and revoked tokens")
	return cmd
}

func tokenRevokeCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "revoke ID|TOKEN",
		Short: "Revoke a token",
		Long: `Revoke a token. Hosts that have already enrolled with it keep their identities; revoke those with
'identity revoke'. Only the token's ID is sent to the cluster.`,
		Example: `  muster ctl token revoke 3f9a1c07be52`,
		RunE: g.runForResult(tokensResult{}, func(ctx context.Context, v *invocation, args []string) (result, error) {
			if len(args) != 1 {
				return nil, badArgs("token revoke needs one argument, the token or its ID")
			}
			id, err := tokenID(args[0])
			if err != nil {
				return nil, err
			}
			grant, err := callEnrollment(ctx, v, enrolladmin.TokenRevoke, id)
			if err != nil {
				return nil, err
			}
			if grant.Used > 0 {
				v.notef("Note: the identities that enrolled with this token are not affected. To see them, run\n  muster ctl identity list --token %s\n", id)
			}
			return tokensResult{Tokens: []tokenRow{newTokenRow(&grant, time.Now())}, revoked: true}, nil
		}),
	}
}

func tokenReinstateCommand(g *globals) *cobra.Command {
	var r enroll.Reinstatement
	cmd := &cobra.Command{
		Use:   "reinstate ID|TOKEN",
		Short: "Make a fleet's token work again, or for longer",
		Long: `Extend a token for several hosts, up to 30 days after its expiry, or end its suspension after a
restore or recovery. Its secret, permissions and uses stay the same, so machine images need no change.
A revoked token cannot be reinstated.

Without --ttl, a suspended token keeps an expiry that is still ahead. Any other gets its previous
lifetime again.`,
		Example: `  muster ctl token reinstate 3f9a1c07be52 --ttl 90d`,
		RunE: g.runForResult(tokensResult{}, func(ctx context.Context, v *invocation, args []string) (result, error) {
			var err error
			if len(args) != 1 {
				return nil, badArgs("token reinstate needs one argument, the token or its ID")
			}
			if r.TTL <= 0 && v.cmd.Flags().Changed("ttl") {
				return nil, badArgs("--ttl must be positive")
			}
			if r.Token, err = tokenID(args[0]); err != nil {
				return nil, err
			}
			before, err := callEnrollment(ctx, v, enrolladmin.TokenList, enroll.Empty{})
			if err != nil {
				return nil, err
			}

			grant, err := callEnrollment(ctx, v, enrolladmin.TokenReinstate, r)
			wasSuspended := func(g enroll.Grant) bool { return g.ID == r.Token && g.Suspended }
			if err == nil && slices.ContainsFunc(before, wasSuspended) {
				v.notef("Warning: the cluster was restored or recovered, so later revocations are unknown. "+
					"If this token was revoked after the data was saved, run\n  muster ctl token revoke %s\n", r.Token)
			}
			return v.listed(tokensResult{Tokens: []tokenRow{newTokenRow(&grant, time.Now())}}, ""), err
		}),
	}
	cmd.Flags().DurationVar(&r.TTL, "ttl", 0, "time until the token expires, up to 365d")
	return cmd
}

// tokenID returns the ID of a token that is given by its ID or its text. Its errors do not quote
// the argument, which may hold a secret.
func tokenID(arg string) (string, error) {
	const idLength = 12
	if _, err := hex.DecodeString(arg); err == nil && len(arg) == idLength {
		return strings.ToLower(arg), nil
	}
	t, err := enroll.ParseToken(arg)
	if errors.Is(err, enroll.ErrNotToken) {
		err = errors.New("the argument is neither a token nor a token's ID, which has 12 hexadecimal digits")
	}
	if err != nil {
		return "", &failure{code: exitArgs, text: err.Error(), hint: "'token list' shows the IDs"}
	}
	return t.ID, nil
}
