package ctl

import (
	"context"
	"errors"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/discovery"
)

func serviceSetCommand(g *globals) *cobra.Command {
	var namespace string
	var wait waiting
	var d decision
	var s discovery.Service
	cmd := &cobra.Command{
		Use:   "set SERVICE",
		Short: "Set a service's policy: what DNS says of it, how clients choose",
		Long: `Set a service's policy, which holds for all its instances and needs none. What no flag names stays as it is; an empty value
takes a setting back. 'service show' tells the policy with -w json.`,
		Example: `  muster ctl service set web --dns-ttl 30 --lb least --protect-threshold 0.3 --reason "checks flap"
  muster ctl service set web --failover eu,ap --failover-below 0.3
  muster ctl service set mail --external-name smtp.example.org
  muster ctl service set db.prod --alias db,postgres --max-answers 4 --wait`,
	}
	fs := cmd.Flags()
	set := map[string]func(to *discovery.Service){}
	text := func(to *string, name, usage string, apply func(*discovery.Service)) {
		fs.StringVar(to, name, "", usage)
		set[name] = apply
	}
	fs.Uint32Var(&s.DNSTTL, "dns-ttl", 0, "for how many seconds resolvers keep answers (0: the server's default)")
	set["dns-ttl"] = func(to *discovery.Service) { to.DNSTTL = s.DNSTTL }
	fs.Uint32Var(&s.MaxAnswers, "max-answers", 0, "addresses in one DNS answer (0: the server's default)")
	set["max-answers"] = func(to *discovery.Service) { to.MaxAnswers = s.MaxAnswers }
	fs.Float64Var(&s.ProtectThreshold, "protect-threshold", 0, "while no larger share of the instances is well, 0 to 1, the ill ones serve, too (0: never)")
	set["protect-threshold"] = func(to *discovery.Service) { to.ProtectThreshold = s.ProtectThreshold }
	fs.StringSliceVar(&s.Failover, "failover", nil, "linked data centres that take the traffic, in order, while too few instances here are healthy")
	set["failover"] = func(to *discovery.Service) { to.Failover = s.Failover }
	fs.Float64Var(&s.FailoverBelow, "failover-below", 0, "the healthy share, 0 to 1, below which failover begins (0: when no instance is healthy)")
	set["failover-below"] = func(to *discovery.Service) { to.FailoverBelow = s.FailoverBelow }
	fs.StringSliceVar(&s.Aliases, "alias", nil, "further names in DNS, relative to the zone")
	set["alias"] = func(to *discovery.Service) { to.Aliases = s.Aliases }
	fs.StringToStringVar(&s.Meta, "meta", nil, "free text, KEY=VALUE,…")
	set["meta"] = func(to *discovery.Service) { to.Meta = s.Meta }
	text(&s.LBPolicy, "lb", "how clients choose among the instances: "+strings.Join(discovery.LBPolicies, ", "), func(to *discovery.Service) { to.LBPolicy = s.LBPolicy })
	text(&s.Affinity, "affinity", "what ring and maglev hash, such as a header's name", func(to *discovery.Service) { to.Affinity = s.Affinity })
	text(&s.ExternalName, "external-name", "a host outside the registry that the service stands for", func(to *discovery.Service) { to.ExternalName = s.ExternalName })
	text(&s.EmptyAnswer, "empty-answer", "what DNS says while nobody serves: nodata (default) or nxdomain", func(to *discovery.Service) { to.EmptyAnswer = s.EmptyAnswer })
	fs.StringVar(&namespace, "namespace", "", "the service's namespace, if it is named without; else default")
	d.addWho(fs)
	wait.addFlag(fs)

	cmd.RunE = g.printing(changesResult{}, func(ctx context.Context, v *invocation, p Printer, args []string) error {
		if len(args) != 1 {
			return badArgs("service set needs one argument, the service's name")
		}
		ns, name, err := discovery.ParseService(within(args[0], namespace))
		if err != nil {
			return badArgs("%s: %v; an instance's share of the traffic is set with 'service weight'", args[0], err)
		}
		for i, dc := range s.Failover {
			s.Failover[i] = strings.ToLower(dc)
		}
		var changes []func(*discovery.Service)
		for flag, apply := range set {
			if fs.Changed(flag) {
				changes = append(changes, apply)
			}
		}
		if len(changes) == 0 {
			return badArgs("service set changes nothing: give a setting, such as --dns-ttl 30")
		}
		client, err := v.open(ctx)
		if err != nil {
			return err
		}
		doing, cancel := context.WithTimeout(ctx, g.commandTimeout)
		defer cancel()
		store := &discovery.Noted{Store: client}
		who := d.override(discovery.Override{})
		_, err = discovery.NewRegistry(discovery.RegistryConfig{Store: store}).ChangeService(doing, ns, name, func(to *discovery.Service) {
			for _, apply := range changes {
				apply(to)
			}
			to.By, to.Reason = who.By, who.Reason
		})
		if errors.Is(err, discovery.ErrInvalid) {
			return badArgs("%v", err)
		}
		if err != nil {
			return err
		}
		v.warnUnlinked(doing, s.Failover)
		err = wait.await(ctx, v, client, []string{name + "." + ns}, store.Rev)
		return errors.Join(err, p.Print(changesResult{Changes: []changeLine{{args[0], "set"}}}))
	})
	return cmd
}
