package ctl

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consulnode"
	"github.com/musterhq/muster/internal/registry/forget"
	"github.com/musterhq/muster/internal/registry/verdict"
	"github.com/musterhq/muster/sdk"
)

func nodeForgetCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "forget NODE",
		Short: "Delete the record of a host that is lost or has left",
		Long: `Delete the record and the address of a host that is lost or has left, and forget the services that
vanished with it. A suspect host can be forgotten once its lease's TTL has passed, which also removes
its instances. A host that is up is refused. If the host's agent starts again, it writes a new
record. A drain of the host is not affected.`,
		Example: `  muster ctl node forget h12`,
		RunE: g.runForResult(changesResult{}, func(ctx context.Context, v *invocation, args []string) (result, error) {
			if len(args) != 1 || args[0] == "" {
				return nil, badArgs("node forget needs one argument, the node's name")
			}
			ctx, client, err := v.openLimited(ctx)
			if err != nil {
				return nil, err
			}
			r, err := forgetNode(ctx, client, consulnode.StoredName(args[0]))
			return r, withAdminHint(err, "forgetting hosts",
				hostrecord.HostPrefix, hostrecord.AddressPrefix, hostrecord.VanishedPrefix)
		}),
	}
}

func forgetNode(ctx context.Context, c *sdk.Client, name string) (changesResult, error) {
	in, err := readHosts(ctx, c, name)
	if err != nil {
		return changesResult{}, err
	}
	h, _ := in.Get(name)
	done, err := forget.Host(ctx, c, name, h.Instances...)
	r := changesResult{Changes: []changeLine{{name, "forgotten"}}}
	for _, service := range done.Vanished {
		ns, svc, _ := strings.Cut(service, "/")
		r.Changes = append(r.Changes, changeLine{hostrecord.ServiceName(ns, svc), "vanished service forgotten"})
	}
	return r, err
}

func serviceForgetCommand(g *globals) *cobra.Command {
	var namespace string
	cmd := &cobra.Command{
		Use:   "forget SERVICE",
		Short: "Stop reporting a service's outage as a problem",
		Long: `Stop reporting a service that has vanished, or that was drained or deregistered during an outage.
A service has vanished if its last instance left by accident. Instances that still fail, and the
policy --min-healthy, are not affected and keep the service down.`,
		Example: `  muster ctl service forget web
  muster ctl service forget web.shop`,
		RunE: g.runForResult(changesResult{}, func(ctx context.Context, v *invocation, args []string) (result, error) {
			if len(args) != 1 {
				return nil, badArgs("service forget needs one argument, the service's name")
			}
			ns, name, err := registry.ParseService(qualifyService(args[0], namespace))
			if err != nil {
				return nil, badArgs("%s: %v", args[0], err)
			}
			ctx, client, err := v.openLimited(ctx)
			if err != nil {
				return nil, err
			}
			defer v.warnStillDown(ctx, ns, name)
			if _, err := forget.Service(ctx, client, ns, name); err != nil {
				return nil, withOperatorHint(err, hostrecord.VanishedKey(ns, name))
			}
			return changesResult{Changes: []changeLine{{hostrecord.ServiceName(ns, name), "vanished service forgotten"}}}, nil
		}),
	}
	cmd.Flags().StringVar(&namespace, "namespace", "", "namespace to use if the service name does not include one (default \"default\")")
	return cmd
}

// warnStillDown says why a forgotten service remains a problem, if it does and the user may know.
func (v *invocation) warnStillDown(ctx context.Context, ns, name string) {
	reg := registry.New(registry.Config{Store: v.client, Workers: true})
	records, _, err := reg.List(ctx, ns, name)
	if err != nil {
		return
	}
	policy, _, _ := reg.GetService(ctx, ns, name)
	count := countConditions(records)[catalog.ServiceName{NS: ns, Name: name}]

	switch service := hostrecord.ServiceName(ns, name); {
	case count.Verdict() == verdict.Down, count.Verdict() == verdict.Silent:
		fmt.Fprintf(v.err, "Warning: %s is still down; drain or remove its instances, and forget it again\n", service)
	case verdict.OfRecords(records, policy.MinHealthy) == verdict.Down:
		fmt.Fprintf(v.err, "Warning: %s is still expected; run 'service set %[1]s --min-healthy 0'\n", service)
	}
}
