package ctl

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consulnode"
	"github.com/musterhq/muster/internal/registry/sidecars"
	"github.com/musterhq/muster/sdk"
)

func nodeCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "node",
		Short: "List, show, drain, resume, forget and revoke hosts",
		Example: `  muster ctl node list
  muster ctl node show h12
  muster ctl node drain h12 --for 2h --reason "new kernel" --wait`,
	}
	cmd.AddCommand(nodeListCommand(g), nodeShowCommand(g), nodeDrainCommand(g), nodeResumeCommand(g), nodeForgetCommand(g), nodeRevokeCommand(g))
	return cmd
}

// nodeChange sets up cmd to change a node by calling the given callback. With --wait, the command
// then waits until the change has reached the watchers of the node's services.
func nodeChange(
	g *globals, d *overrideFlags, cmd *cobra.Command, do func(context.Context, *sdk.Client, string) (change, error),
) *cobra.Command {
	var wait waitFlag
	var typed syncFlags
	name := cmd.Name()
	cmd.PreRun = typed.record
	cmd.Use += " NODE"
	cmd.RunE = g.runPrinting(changesResult{}, func(ctx context.Context, v *invocation, args []string) error {
		if len(args) != 1 {
			return badArgs("node %s needs one argument, the node's name", name)
		}
		changeCtx, client, err := v.openLimited(ctx)
		if err != nil {
			return err
		}
		node := consulnode.StoredName(args[0])
		c, err := do(changeCtx, client, node)
		if err != nil {
			return withOperatorHint(err, keyspace.NodeOverrides+node, keyspace.NodeNotes+node)
		}
		// List the instances as they were just before the change. They may be gone by now, because
		// draining deregisters instances if the store is full.
		reg := registry.New(registry.Config{Store: client, Workers: true})
		records, listed, err := reg.ListAt(changeCtx, "", "", max(0, c.rev-1))
		if errors.Is(err, sdk.ErrCompacted) {
			records, listed, err = reg.List(changeCtx, "", "")
		}
		if err != nil {
			return err
		}
		if name == "drain" {
			v.warnOfDrainedNode(records, node)
		}
		_, others, unchecked := sidecars.At(changeCtx, client, records, node, d.duration)
		var exposed []string
		for _, other := range others {
			if name == "resume" && (!other.Drained || other.By != d.override(registry.Override{}).By) {
				continue // the printed command would end someone else's drain
			}
			v.notef("Warning: the node %s serves at the same address, and needs its own command:\n  %s\n",
				other.Node, typed.commandLine(v, name, other.Node, typed.local, false))
			if other.Exposed {
				exposed = append(exposed, other.Node)
			}
		}
		var keptRefs []registry.Ref
		if name == "drain" {
			if keptRefs, err = keptOn(changeCtx, client, node, listed); err != nil {
				return err
			}
		}
		for _, ref := range keptRefs {
			records = append(records, registry.Record{Ref: ref, Instance: registry.Instance{Node: node}})
		}
		records = slices.DeleteFunc(records, func(rec registry.Record) bool { return rec.Instance.Worker })
		seen := map[string]bool{}
		var services []string
		for _, rec := range records {
			if s := rec.Ref.Svc + "." + rec.Ref.NS; rec.Instance.Node == node && !seen[s] {
				seen[s], services = true, append(services, s)
			}
		}
		if len(services) == 0 {
			// A script goes on to stop the host after a drain with --wait, so a mistyped name must
			// not look like an idle host.
			if name == "drain" && wait.Duration != 0 {
				if _, err := v.showNode(changeCtx, client, node); err != nil {
					v.notef("The drain is stored, but affects no instance. To remove it, run\n  muster ctl node resume %s\n", node)
					return err
				}
			}
			c.summary, c.rev = c.summary+" (nothing runs there now)", 0
		}
		removed, err := wait.awaitRemoval(ctx, client, keptRefs, listed)
		if err == nil {
			err = wait.await(ctx, v, client, services, max(c.rev, removed))
		}
		if err == nil && name == "drain" && wait.Duration != 0 {
			err = v.checkSidecarsDrained(node, exposed, unchecked)
		}
		return errors.Join(err, v.print(changesResult{Changes: []changeLine{{args[0], c.summary}}}))
	})
	wait.addFlag(cmd.Flags())
	return cmd
}

// checkSidecarsDrained returns an error if sidecars can get traffic on a drained host, or if the
// search for them failed with err. A user who may not read the hosts' addresses gets only a warning.
func (v *invocation) checkSidecarsDrained(node string, exposed []string, err error) error {
	switch {
	case errors.Is(err, sdk.ErrPermissionDenied):
		v.notef("Warning: could not check for sidecars at the host's address: %s\n", message(err))
	case err != nil:
		return wrapFailure(exitError, "the host is drained, but the search for its sidecars failed: %s", err)
	case len(exposed) > 0:
		return &failure{
			code: exitError,
			text: node + " is drained, but its address can still get traffic for " + strings.Join(exposed, ", "),
			hint: "a sidecar with its own identity needs its own drain for as long, as shown above",
		}
	}
	return nil
}

func nodeDrainCommand(g *globals) *cobra.Command {
	var d overrideFlags
	var maintenance bool
	cmd := nodeChange(g, &d, &cobra.Command{
		Use:   "drain",
		Short: "Stop sending traffic to all service instances on a host",
		Long: `Stop sending traffic to all instances on a host, including those that register later, until --for
elapses or 'node resume' is run. Overrides on individual instances are not affected. The command
warns on standard error of each service that it leaves without a healthy instance, and of each
sidecar that has its own identity and serves at the host's address. It replaces your own earlier
drain. The drains of other authors hold, and the command prints the one that ends last.

With --wait, the command drains the host and then fails unless each such sidecar is drained for about
as long. Another agent at the same address counts as another host.

A host can be drained before it registers. With --wait, the command then stores the drain but fails,
because the name may be mistyped.`,
		Example: `  muster ctl node drain h12 --for 2h --reason "new kernel" --wait && reboot`,
	}, func(ctx context.Context, c *sdk.Client, node string) (change, error) {
		o := registry.Override{Admin: registry.AdminDrain}
		if maintenance {
			o.Admin = registry.AdminMaintenance
		}
		return overrideChange(registry.SetNodeOverride(ctx, c, node, d.override(o), d.duration))
	})
	d.addFlags(cmd.Flags())
	cmd.Flags().BoolVar(&maintenance, "maintenance", false, "set the status of the host's instances to MAINTENANCE instead of DRAINING")
	return cmd
}

func nodeResumeCommand(g *globals) *cobra.Command {
	var d overrideFlags
	cmd := nodeChange(g, &d, &cobra.Command{
		Use:   "resume",
		Short: "End the drain or maintenance of a host",
		Long: `End the drain or maintenance of a host. If you have set one, only yours ends. Otherwise all do. The
command names the author of each drain that it ends or keeps. Overrides on individual instances are
not affected.`,
		Example: `  muster ctl node resume h12`,
	}, func(ctx context.Context, c *sdk.Client, node string) (change, error) {
		author := d.override(registry.Override{})
		ended, err := registry.EndNodeOverride(ctx, c, node, author.By, author.Reason)
		return resumeChange(ended), invalidAsUsage(err)
	})
	d.addAuthorFlags(cmd.Flags())
	return cmd
}
