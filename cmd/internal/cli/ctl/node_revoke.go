package ctl

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/sidecars"
)

type nodeRevokeFlags struct{ keepToken, keepSidecars bool }

func nodeRevokeCommand(g *globals) *cobra.Command {
	var o nodeRevokeFlags
	cmd := &cobra.Command{
		Use:   "revoke NODE",
		Short: "End the access of an enrolled host",
		Long: `End the access of an enrolled host. Its agent's requests are rejected and its streams end. Its
instances are removed within a minute, whatever the TTL of their lease, unless another client renews
it; 'node drain' stops their traffic at once. The host can enroll again only with a new token made
for its name. The command requires the root role.

After the revocation, the command fails if the machine may still have access, and prints the
commands that end it. That is so if the host's token has uses left, or if a sidecar with its own
identity has instances at the host's address, or has none and is named like h12-web. The command
warns of instances at that address that use other credentials. It is safe to repeat. Run it before
'node forget', which deletes the address.

A member that is cut off from the majority learns of the revocation only when it catches up. Until
then, it still serves the identity: serializable reads, snapshots, certificate renewal and a
read-only console login.`,
		Example: `  muster ctl node revoke h12
  muster ctl node revoke h12 --keep-token`,
		RunE: g.runPrinting(identitiesResult{}, o.run),
	}
	cmd.Flags().BoolVar(&o.keepToken, "keep-token", false, "succeed even if the host's token has uses left")
	cmd.Flags().BoolVar(&o.keepSidecars, "keep-sidecars", false,
		"succeed even if the host's sidecars have identities of their own")
	return cmd
}

func (o *nodeRevokeFlags) run(ctx context.Context, v *invocation, args []string) error {
	if len(args) != 1 || args[0] == "" {
		return badArgs("node revoke needs one argument, the node's name")
	}
	id, err := v.findIdentity(ctx, enroll.User(enroll.Agent, strings.ToLower(args[0])))
	if err != nil {
		return err
	}
	if id == nil {
		return &failure{
			code: exitError, text: fmt.Sprintf("the host %q is not enrolled, so it has no identity to revoke", args[0]),
			hint: "'identity list --kind agent' shows the enrolled hosts; " +
				"for another host, use 'muster pki revoke' on its certificate or change its user's password",
		}
	}

	token, err := v.revokeIdentity(ctx, id)
	if err != nil {
		return err
	}
	if o.keepToken {
		v.warnOfUsableToken(token)
		token = nil
	}

	var users []sidecarIdentity
	if !o.keepSidecars {
		if users, err = v.sidecarIdentities(ctx, id.Name); err != nil {
			return wrapFailure(exitError, "the host is revoked, but the search for its sidecars failed: %s", err)
		}
	}
	return v.reportRemainingAccess(id.Name, token, users)
}

// A sidecarIdentity is the user name of a likely sidecar, and the reason to take it for one.
type sidecarIdentity struct{ user, evidence string }

// sidecarIdentities returns a host's sidecars that are not revoked, and warns of what it cannot cover.
func (v *invocation) sidecarIdentities(ctx context.Context, host string) (users []sidecarIdentity, _ error) {
	ids, err := v.identities(ctx, enroll.User(enroll.Agent, ""))
	if err != nil {
		return nil, err
	}
	ctx, client, err := v.openLimited(ctx)
	if err != nil {
		return nil, err
	}
	records, _, err := registry.New(registry.Config{Store: client, Workers: true}).List(ctx, "", "")
	if err != nil {
		return nil, err
	}
	addr, found, err := sidecars.At(ctx, client, records, host, 0)
	if err != nil {
		return nil, err
	}
	if addr == "" {
		v.notef("Warning: the address of %s is unknown, so the search for its sidecars went only by their names. "+
			"Look for others with 'muster ctl identity list --kind agent'.\n", host)
	}

	atHost, isElsewhere := map[string]bool{}, map[string]bool{}
	for _, s := range found {
		atHost[s.Node] = true
	}
	for _, rec := range records {
		in := &rec.Instance
		if addr != "" && (len(in.Endpoints) > 0 || in.Addr != "") {
			isElsewhere[in.Node] = !atHost[in.Node]
		}
		if _, byAgent := keyspace.LeaseOwner(rec.Lease); byAgent || !sidecars.Listens(in, addr) {
			continue
		}
		const clients = "'muster ctl identity list --kind client' shows the clients"
		switch name := serviceOfRef(rec.Ref) + "/" + rec.Ref.ID; {
		case in.Node == host: // it may have used the agent's socket, which nothing here shows
			v.notef("Warning: %s remains if its program has credentials of its own; %s.\n", name, clients)
		case in.Node == "", atHost[in.Node]:
			v.notef("Warning: %s remains at the host's address under other credentials; %s.\n", name, clients)
		}
	}

	for _, id := range ids {
		switch {
		case id.Revoked != 0, isElsewhere[id.Name]:
		case atHost[id.Name]:
			users = append(users, sidecarIdentity{id.User(), "it has instances at the host's address"})
		default:
			if named, err := sidecars.IsNamedAfter(ctx, client, id.Name, host); err != nil {
				return nil, err
			} else if named {
				users = append(users, sidecarIdentity{id.User(), "possibly a sidecar, judging only by its name"})
			}
		}
	}
	return users, nil
}

// reportRemainingAccess prints the commands that revoke the token, which may be nil, and the
// sidecars' identities. It returns an error if there are any.
func (v *invocation) reportRemainingAccess(host string, token *enroll.Grant, users []sidecarIdentity) error {
	var remaining, commands, flags []string
	if token != nil {
		remaining = append(remaining,
			fmt.Sprintf("its token %s (%d of %d uses left)", token.ID, token.Uses-token.Used, token.Uses))
		commands, flags = append(commands, "token revoke "+token.ID), append(flags, "--keep-token")
	}
	for _, s := range users {
		remaining = append(remaining, s.user+" ("+s.evidence+")")
		commands = append(commands, "identity revoke "+s.user)
	}
	if len(users) > 0 {
		flags = append(flags, "--keep-sidecars")
	}
	if len(remaining) == 0 {
		return nil
	}

	var global strings.Builder
	for _, f := range typedFlags(v.cmd.InheritedFlags()) {
		global.WriteString(" " + f.words)
	}
	v.notef("To end the machine's remaining access, run\n")
	for _, command := range commands {
		v.notef("  muster ctl %s%s\n", command, global.String())
	}
	return &failure{
		code: exitError,
		text: host + " is revoked, but may still have access through " + strings.Join(remaining, " and "),
		hint: "revoke the rest as shown above, or add " + strings.Join(flags, " and "),
	}
}
