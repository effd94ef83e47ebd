package ctl

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/internal/base/parse"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
)

func pkiCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "pki",
		Short: "Manage the CAs of a cluster that issues its own certificates",
		Long: `Manage the CAs of a cluster that issues its own certificates. Except for import and reset, these
commands require the root role. Each also works without "ctl", as in 'muster pki import'.

For certificates that you distribute yourself, see 'muster pki'.`,
		Example: `  muster ctl pki status
  muster ctl pki export ca.age
  muster ctl pki rotate`,
	}
	cmd.AddCommand(pkiSubcommands(g)...)
	return cmd
}

func pkiSubcommands(g *globals) []*cobra.Command {
	return []*cobra.Command{pkiStatusCommand(g), pkiRotateCommand(g), pkiLifetimeCommand(g), pkiAddressCommand(g), pkiAdoptCommand(g), pkiExportCommand(g), pkiImportCommand(g), pkiResetCommand(g)}
}

// PKICommands returns the subcommands of "muster ctl pki", as hidden subcommands of "muster pki".
// Those that connect to a cluster have ctl's global flags as their own.
func PKICommands() []*cobra.Command {
	g, holder := &globals{}, &cobra.Command{}
	g.register(holder)
	commands := pkiSubcommands(g)
	for _, cmd := range commands {
		cmd.Hidden = true
		if cmd.Name() != "import" && cmd.Name() != "reset" {
			cmd.Flags().AddFlagSet(g.flags)
			groupGlobals(cmd)
		}
	}
	return commands
}

func pkiStatusCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "Show the CAs, the progress of a rotation and the hosts that lag",
		Example: `  muster ctl pki status
  muster ctl pki status -w json`,
		Args: noArgs(g),
		RunE: g.runForResult(trustResult{}, func(ctx context.Context, v *invocation, _ []string) (result, error) {
			s, err := callEnrollment(ctx, v, enrolladmin.TrustStatus, enroll.Empty{})
			if err != nil {
				return nil, err
			}
			return newTrustResult(&s), nil
		}),
	}
}

func pkiLifetimeCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "lifetime [DURATION]",
		Short: "Show or set how long certificates are valid",
		Long: `Show or set how long the certificates that the cluster issues are valid, from 10s to 365d. They are
renewed around half of that time. After a change, connected hosts renew theirs at once.

The lifetime does not limit access, because an expired certificate can be renewed. To end access,
use 'identity revoke'.`,
		Example: `  muster ctl pki lifetime
  muster ctl pki lifetime 7d`,
		RunE: g.runForResult(lifetimeResult{}, func(ctx context.Context, v *invocation, args []string) (_ result, err error) {
			var s enroll.Status
			switch len(args) {
			case 0:
				s, err = callEnrollment(ctx, v, enrolladmin.TrustStatus, enroll.Empty{})
			case 1:
				s, err = v.setLifetime(ctx, args[0])
			default:
				err = badArgs("pki lifetime takes at most one argument, a duration such as 30d")
			}
			return lifetimeResult{time.Duration(s.Trust.Lifetime)}, err
		}),
	}
}

func pkiAddressCommand(g *globals) *cobra.Command {
	var none bool
	cmd := &cobra.Command{
		Use:   "address [HOST[:PORT]...]",
		Short: "Show or set the cluster's stable addresses",
		Long: `Show or replace the cluster's stable addresses: DNS names of the members, or load balancers that
pass TLS through. They go into the members' certificates, into new tokens, and into the profiles of
all hosts, which then find the cluster even after all members have been replaced or have moved.

Set the addresses again after a restore or a recovery. Until then, the cluster does not hand them out,
because it may be a copy for a drill.`,
		Example: `  muster ctl pki address muster.example.com
  muster ctl pki address --none`,
		RunE: g.runForResult(addressesResult{}, func(ctx context.Context, v *invocation, args []string) (_ result, err error) {
			var s enroll.Status
			switch {
			case none && len(args) > 0:
				err = badArgs("--none cannot be used with an address")
			case none || len(args) > 0:
				if s, err = callEnrollment(ctx, v, enrolladmin.TrustAddresses, args); err == nil {
					v.refreshProfile(ctx, s.Trust.Generation)
				}
			default:
				s, err = callEnrollment(ctx, v, enrolladmin.TrustStatus, enroll.Empty{})
			}
			return addressesResult{append([]string{}, s.Trust.Addresses...)}, err
		}),
	}
	cmd.Flags().BoolVar(&none, "none", false, "remove the addresses")
	return cmd
}

func (v *invocation) setLifetime(ctx context.Context, arg string) (enroll.Status, error) {
	d, err := parse.Duration(arg)
	if err != nil || d < keyring.MinLifetime || d > keyring.MaxLifetime {
		return enroll.Status{}, badArgs("invalid lifetime %q: specify a duration from %s to %s", arg, inDays(keyring.MinLifetime), inDays(keyring.MaxLifetime))
	}
	s, err := callEnrollment(ctx, v, enrolladmin.TrustLifetime, d)
	if err == nil {
		v.refreshProfile(ctx, s.Trust.Generation)
	}
	return s, err
}

// refreshProfile brings the command's own profile, if any, up to a generation, so that the operator
// does not hold up a rotation. A failure leaves the profile listed as lagging.
func (v *invocation) refreshProfile(ctx context.Context, generation uint64) {
	p := v.g.profile
	if p == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, v.g.commandTimeout)
	defer cancel()
	if p.Generation() < generation {
		_ = p.Renew(ctx)
	} else if p.NeedsWork() {
		_ = p.Maintain(ctx)
	}
}
