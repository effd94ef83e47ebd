package ctl

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/settings"
	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/internal/base/parse"
	"github.com/musterhq/muster/internal/registry"
)

func serviceSetCommand(g *globals) *cobra.Command {
	var namespace string
	var wait waitFlag
	var d overrideFlags
	s := settings.Policy{MergesMeta: true}
	var dryRun bool
	cmd := &cobra.Command{
		Use:   "set SERVICE",
		Short: "Set a service's DNS, load-balancing and failover policy",
		Long: `Set a service's policy. The policy applies to all instances, and can be set before any is
registered. Settings without a flag are unchanged, and an empty value resets a setting. 'service
show -w json' shows the policy.` + skipHelp + ` A new --reason counts as one.`,
		Example: `  muster ctl service set web --dns-ttl 30 --lb least --protect-threshold 0.01 \
    --reason "checks flap"
  muster ctl service set web --failover eu,ap --failover-below 0.3
  muster ctl service set pay --min-healthy 2
  muster ctl service set mail --external-name smtp.example.org
  muster ctl service set db.prod --alias db,postgres --max-addresses 1 --wait`,
	}
	fs := cmd.Flags()
	fs.Uint32Var(&s.DNSTTL, "dns-ttl", 0, "seconds for which resolvers may cache answers (0: the server's default)")
	fs.Uint32Var(&s.MaxAnswers, "max-answers", 0, "maximum number of address, SRV or PTR records in a DNS answer (0: the server's default)")
	fs.Uint32Var(&s.MaxAddresses, "max-addresses", 0, "maximum number of A or AAAA records in a DNS answer; 1 makes glibc's clients follow priorities and weights (0: as --max-answers)")
	fs.BoolVar(&s.BestPriorityOnly, "best-priority-only", false,
		"keep the Go balancer from trying a standby when it cannot reach a primary that is still listed")
	fs.Float64Var(&s.ProtectThreshold, "protect-threshold", 0, "send traffic to unhealthy instances too when the fraction of healthy instances is at or below this value, from 0 to 1 (0: never)")
	fs.StringSliceVar(&s.Failover, "failover", nil, "linked data centres to fail over to, in order of preference, when too few local instances are healthy")
	fs.Float64Var(&s.FailoverBelow, "failover-below", 0, "fail over when the fraction of healthy instances is below this value, from 0 to 1 (0: only when no instance is healthy)")
	fs.Uint32Var(&s.MinHealthy, "min-healthy", 0,
		"report a problem while fewer instances are healthy, however they left; changes no lookup (0: no minimum)")
	fs.StringSliceVar(&s.Aliases, "alias", nil, "additional DNS names for the service, relative to the DNS zone")
	fs.StringToStringVar(&s.Meta, "meta", nil, "metadata to add or change, as KEY=VALUE,…; KEY= removes a key")
	fs.StringVar(&s.LBPolicy, "lb", "",
		"how clients choose among the instances: "+strings.Join(registry.LBPolicies, ", "))
	fs.StringVar(&s.Affinity, "affinity", "",
		"request attribute, such as a header name, to use as the hash key for --lb ring and --lb maglev")
	fs.StringVar(&s.ExternalName, "external-name", "",
		"make the service an alias for this external host name")
	fs.StringVar(&s.EmptyAnswer, "empty-answer", "",
		"DNS response when no instance is serving: nodata (default) or nxdomain")
	fs.StringVar(&namespace, "namespace", "", "namespace to use if the service name does not include one (default \"default\")")
	d.addAuthorFlags(fs)
	wait.addFlag(fs)
	addDryRunFlag(cmd, &dryRun)

	cmd.RunE = g.runPrinting(changesResult{}, func(ctx context.Context, v *invocation, args []string) error {
		if len(args) != 1 {
			return badArgs("service set needs one argument, the service's name")
		}
		ns, name, err := registry.ParseService(qualifyService(args[0], namespace))
		if err != nil {
			return badArgs("%s: %v; to change the traffic weight of a single instance, use 'service weight'", args[0], err)
		}
		for i, dc := range s.Failover {
			s.Failover[i] = strings.ToLower(dc)
		}
		for _, key := range slices.Sorted(maps.Keys(s.Meta)) {
			if value := s.Meta[key]; strings.Contains(value, "，") && strings.Contains(value, "=") {
				v.notef("Warning: %s is set to %q. To set several keys, %s.\n", key, value, parse.FullWidth("，"))
			}
		}
		s.Fields = slices.DeleteFunc(settings.PolicyFields(), func(flag string) bool { return !fs.Changed(flag) })
		if len(s.Fields) == 0 {
			return badArgs("service set needs at least one setting, such as --dns-ttl 30")
		}
		changeCtx, client, err := v.openLimited(ctx)
		if err != nil {
			return err
		}

		author := d.override(registry.Override{})
		s.NS, s.Name, s.By, s.Reason = ns, name, author.By, author.Reason
		difference, rev, err := v.settings().SetPolicy(changeCtx, s, dryRun)
		if err != nil {
			return withAdminHint(invalidAsUsage(err), "changing policies", registry.ServiceKey(ns, name))
		}
		v.warnUnlinked(changeCtx, s.Failover)

		r, e := changesResult{Changes: []changeLine{}}, setEffect{"Service " + args[0], difference, dryRun}
		if !dryRun {
			// An equal value may come from a command that was interrupted while it waited.
			err = wait.await(ctx, v, client, []string{name + "." + ns}, rev)
			r.Changes = []changeLine{{args[0], "set"}}
		}
		return errors.Join(err, v.printSet(r, e, struct {
			changesResult
			setEffect
		}{r, e}))
	})
	help.Group(cmd, "Load balancing", "lb affinity protect-threshold failover*")
	help.Group(cmd, "DNS", "dns-ttl alias external-name empty-answer max-*")
	return cmd
}
