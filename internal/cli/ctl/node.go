package ctl

import (
	"context"
	"errors"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/sdk"
)

func nodeCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "node",
		Short: "Hosts on which instances run",
		Example: `  muster ctl node list
  muster ctl node drain h12 --for 2h --reason "new kernel" --wait`,
	}
	cmd.AddCommand(nodeListCommand(g), nodeDrainCommand(g), nodeResumeCommand(g))
	return cmd
}

func nodeListCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Short:   "List the hosts that have instances",
		Long:    `List hosts: name, instances that serve, instances in all.`,
		Example: `  muster ctl node list -w table`,
		Args:    noArgs(g),
		RunE: g.printing(nodesResult{}, func(ctx context.Context, v *invocation, p Printer, _ []string) error {
			client, err := v.open(ctx)
			if err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(ctx, g.commandTimeout)
			defer cancel()
			records, rev, err := discovery.NewRegistry(discovery.RegistryConfig{Store: client}).List(ctx, "", "")
			if err != nil {
				return err
			}
			return p.Print(newNodesResult(records, rev))
		}),
	}
}

// nodeChange does something to a node, and waits for those to hear of it who follow the services that run there.
func nodeChange(g *globals, cmd *cobra.Command, do func(context.Context, *sdk.Client, string) (change, error)) *cobra.Command {
	var wait waiting
	name := cmd.Name()
	cmd.Use += " NODE"
	cmd.RunE = g.printing(changesResult{}, func(ctx context.Context, v *invocation, p Printer, args []string) error {
		if len(args) != 1 {
			return badArgs("node %s needs one argument, the node's name", name)
		}
		client, err := v.open(ctx)
		if err != nil {
			return err
		}
		doing, cancel := context.WithTimeout(ctx, g.commandTimeout)
		defer cancel()
		c, err := do(doing, client, args[0])
		if err != nil {
			return err
		}
		// As of just before the change, which removes the node's instances if the store is too full.
		registry := discovery.NewRegistry(discovery.RegistryConfig{Store: client})
		records, _, err := registry.ListAt(doing, "", "", max(0, c.rev-1))
		if errors.Is(err, sdk.ErrCompacted) {
			records, _, err = registry.List(doing, "", "")
		}
		if err != nil {
			return err
		}
		seen := map[string]bool{}
		var services []string
		for _, rec := range records {
			if s := rec.Ref.Svc + "." + rec.Ref.NS; rec.Instance.Node == args[0] && !seen[s] {
				seen[s], services = true, append(services, s)
			}
		}
		if len(services) == 0 {
			c.what, c.rev = c.what+" (nothing runs there now)", 0
		}
		err = wait.await(ctx, v, client, services, c.rev)
		return errors.Join(err, p.Print(changesResult{Changes: []changeLine{{args[0], c.what}}}))
	})
	wait.addFlag(cmd.Flags())
	return cmd
}

func nodeDrainCommand(g *globals) *cobra.Command {
	var d decision
	var maintenance bool
	cmd := nodeChange(g, &cobra.Command{
		Use:   "drain",
		Short: "Take all that runs on a host out of traffic by hand",
		Long: `Take all instances of a host out of traffic, also those that come later, until --for ends or 'node resume'. What was decided
about single instances stays beside it.`,
		Example: `  muster ctl node drain h12 --for 2h --reason "new kernel" --wait && reboot`,
	}, func(ctx context.Context, c *sdk.Client, node string) (change, error) {
		o := discovery.Override{Admin: discovery.AdminDrain}
		if maintenance {
			o.Admin = discovery.AdminMaintenance
		}
		return stored(discovery.SetNodeOverride(ctx, c, node, d.override(o), d.lasts))
	})
	d.addFlags(cmd.Flags())
	cmd.Flags().BoolVar(&maintenance, "maintenance", false, "call it maintenance, so that nobody waits for the host")
	return cmd
}

func nodeResumeCommand(g *globals) *cobra.Command {
	var d decision
	cmd := nodeChange(g, &cobra.Command{
		Use:     "resume",
		Short:   "End what 'drain' has decided",
		Long:    `End what an operator has decided about a host. What was decided about single instances stays.`,
		Example: `  muster ctl node resume h12`,
	}, func(ctx context.Context, c *sdk.Client, node string) (change, error) {
		who := d.override(discovery.Override{})
		rev, err := discovery.EndNodeOverride(ctx, c, node, who.By, who.Reason)
		return ended(rev), unstored(err)
	})
	d.addWho(cmd.Flags())
	return cmd
}

type nodeLine struct {
	Name      string `json:"name"`
	Serving   int    `json:"serving"`
	Instances int    `json:"instances"`
}

type nodesResult struct {
	Revision int64      `json:"revision"`
	Nodes    []nodeLine `json:"nodes"`
}

func newNodesResult(records []discovery.Record, rev int64) nodesResult {
	r := nodesResult{Revision: rev, Nodes: []nodeLine{}}
	at := map[string]int{}
	for _, rec := range records {
		name := rec.Instance.Node
		if name == "" {
			continue
		}
		i, ok := at[name]
		if !ok {
			i = len(r.Nodes)
			at[name], r.Nodes = i, append(r.Nodes, nodeLine{Name: name})
		}
		if r.Nodes[i].Instances++; newInstanceLine(rec).Serving {
			r.Nodes[i].Serving++
		}
	}
	return r
}

func (r nodesResult) simple(t *text) { t.rows(r) }

func (r nodesResult) fields(t *text) {
	t.printf("\"Revision\" : %d\n", r.Revision)
	for _, n := range r.Nodes {
		t.printf("\"Name\" : %q\n\"Serving\" : %d\n\"Instances\" : %d\n\n", n.Name, n.Serving, n.Instances)
	}
}
func (r nodesResult) json(bool) any { return r }

func (r nodesResult) table() (header []string, rows [][]string) {
	for _, n := range r.Nodes {
		rows = append(rows, []string{n.Name, strconv.Itoa(n.Serving), strconv.Itoa(n.Instances)})
	}
	return []string{"node", "serving", "instances"}, rows
}
