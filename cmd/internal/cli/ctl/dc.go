package ctl

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

func dcCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "dc",
		Short: "Set this data centre's name and manage its links to other data centres",
		Long: `Set this data centre's name and manage its links to other data centres. 'muster link' replicates
the other data centres into this cluster.`,
		Example: `  muster ctl dc name us
  muster ctl dc admit eu
  muster ctl dc list`,
	}
	cmd.AddCommand(dcNameCommand(g), dcAdmitCommand(g), dcListCommand(g), dcForgetCommand(g))
	return cmd
}

// onDC returns a RunE function that parses a data centre name, calls fn and prints its result.
func (g *globals) onDC(shape result, optional bool, fn func(context.Context, *sdk.Client, string) (result, error)) func(*cobra.Command, []string) error {
	return g.runForResult(shape, func(ctx context.Context, v *invocation, args []string) (_ result, err error) {
		var dc string
		if len(args) > 1 || len(args) == 0 && !optional {
			return nil, badArgs("dc %s takes one argument, a data centre's name", v.cmd.Name())
		}
		if len(args) == 1 {
			if dc, err = registry.ParseDC(args[0]); err != nil {
				return nil, badArgs("%v", err)
			}
		}
		ctx, client, err := v.openLimited(ctx)
		if err != nil {
			return nil, err
		}
		r, err := fn(ctx, client, dc)
		if links, ok := r.(linksResult); ok {
			r = v.listed(links, "No links that you may read. To start one, see 'muster link --help'.")
		}
		return r, err
	})
}

func dcNameCommand(g *globals) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use:   "name [NAME]",
		Short: "Set or print the name of this cluster's data centre",
		Long:  "Set or print the name of this cluster's data centre. The name must be a single DNS label that is unique among the linked clusters.",
		Example: `  muster ctl dc name us
  muster ctl dc name`,
		RunE: g.onDC(dcResult{}, true, func(ctx context.Context, client *sdk.Client, name string) (result, error) {
			if name == "" {
				own, err := linkstate.Identify(ctx, client)
				if err == nil && own.Name == "" {
					err = &failure{code: exitError, text: "this cluster has no data centre name", hint: "set one with 'dc name NAME'"}
				}
				return dcResult{Name: own.Name}, err
			}
			return dcResult{Name: name}, setDCName(ctx, client, name, force)
		}),
	}
	cmd.Flags().BoolVar(&force, "force", false, "replace the cluster's existing name")
	return cmd
}

// setDCName names the cluster. It replaces another name only if force is set.
func setDCName(ctx context.Context, client *sdk.Client, name string, force bool) error {
	copies, err := linkstate.Copies(ctx, client)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(copies, func(c linkstate.Copy) bool { return c.DC == name }) {
		return &failure{code: exitError, text: fmt.Sprintf("the name %q is already used by a linked data centre", name), hint: "choose another name"}
	}
	has, err := linkstate.SetName(ctx, client, name, force)
	if err == nil && has != name {
		err = &failure{
			code: exitError, text: fmt.Sprintf("this data centre is already named %q", has),
			hint: "use --force to rename it; other clusters then stop replicating it until their links use the new name",
		}
	}
	return err
}

func dcListCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the linked data centres and the state of their replicas",
		Long: `List this cluster's replicas of other data centres: name, state, source revision, contents and any
problem. A replica is current unless its link has had no contact with the source for 45 s, the link
reports an error (stuck), some keys could not be replicated (partial), or deletions are postponed
because the source was restored (holding). Only this cluster is queried.`,
		Example: `  muster ctl dc list
  muster ctl dc list -w json`,
		Args: noArgs(g),
	}
	cmd.RunE = g.onDC(linksResult{}, true, func(ctx context.Context, client *sdk.Client, _ string) (result, error) {
		copies, complete, err := linkstate.ReadableCopies(ctx, client)
		if err == nil && !complete {
			cmd.PrintErrln("Warning: your roles may not read the links that copy keys, so those are not listed")
		}
		if len(copies) > 0 && storeIsFull(ctx, client) {
			for i := range copies {
				// The NOSPACE alarm is still reported for a minute after space is freed, so
				// report the error only if the link's heartbeat is also overdue.
				if c := &copies[i]; time.Since(c.Heard) > linkstate.Heartbeat+time.Second {
					c.Error = "this cluster is full, so the link cannot write to it: " +
						"compact old revisions, delete keys or raise --quota-backend-bytes"
				}
			}
		}
		return newLinksResult(copies, time.Now()), err
	})
	return cmd
}

// storeIsFull reports whether the NOSPACE alarm is raised. A link (the process that replicates
// another data centre) cannot report this problem itself, because it cannot write its status to a
// full store.
func storeIsFull(ctx context.Context, client *sdk.Client) bool {
	// An error is ignored, because the age of the replicated data still reveals the problem.
	r, _ := pb.NewMaintenanceClient(client.Conn()).Alarm(ctx, &pb.AlarmRequest{})
	return slices.ContainsFunc(r.GetAlarms(), func(a *pb.AlarmMember) bool { return a.GetAlarm() == pb.AlarmType_NOSPACE })
}

func dcForgetCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "forget DC",
		Short: "Remove the local replica of another data centre and stop replicating it",
		Long: `Remove the local replica of another data centre's registry. The 'muster link' processes that
replicate it exit, and failover policies skip that data centre. The other cluster is not contacted.
Keys replicated with --keys remain as ordinary keys; delete them with 'del PREFIX --prefix'.`,
		Example: `  muster ctl dc forget eu`,
		RunE: g.onDC(dcResult{}, false, func(ctx context.Context, client *sdk.Client, dc string) (result, error) {
			copies, _, err := linkstate.KeyCopies(ctx, client)
			if err != nil {
				return nil, err
			}
			r := dcResult{Name: dc, Changes: []string{"forgotten"}}
			for _, c := range copies {
				if c.DC == dc {
					r.Changes = append(r.Changes, "the keys under "+c.To+" stay until you delete them")
				}
			}
			deleted, err := linkstate.Forget(ctx, client, dc)
			if err == nil && deleted == 0 {
				err = &failure{code: exitError, text: fmt.Sprintf("data centre %q isn't linked", dc), hint: "'dc list' shows the linked data centres"}
			}
			for _, user := range linkWriters(ctx, client, dc) {
				r.Changes = append(r.Changes, "the link's identity can create the replica again until you run 'identity revoke "+user+"'")
			}
			return r, err
		}),
	}
}

// linkWriters returns the enrolled links that may write the replica of dc. It returns none if the
// caller may not list identities, or if the cluster has none.
func linkWriters(ctx context.Context, client *sdk.Client, dc string) (users []string) {
	page, _ := enrolladmin.Call(ctx, client.Conn(), enrolladmin.IdentityList, enroll.IdentityQuery{Prefix: enroll.User(enroll.Link, "")})
	for _, id := range page.Identities {
		if id.Revoked == 0 && slices.Contains(id.Roles, linkstate.WriterRole+dc) {
			users = append(users, id.User())
		}
	}
	return users
}
