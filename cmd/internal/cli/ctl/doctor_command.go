package ctl

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/base/termescape"
)

func doctorCommand(g *globals) *cobra.Command {
	var services, follow bool
	var delay time.Duration
	cmd := &cobra.Command{
		Use:   "doctor [--follow [-- COMMAND [ARG...]]]",
		Short: "Diagnose problems of the cluster, services and hosts, and suggest remedies",
		Long: `Diagnose problems of the cluster, services and hosts, and suggest remedies. The command queries
every member of the cluster, reads its metrics twice, 1.5 seconds apart, and checks its
certificates. It also lists the problems of services, hosts, queues and quotas that you may read.
For root, it adds the problems of identities and the CA. It says how many critical problems you
may not see; those do not affect the exit code. It changes no data.

A member serves if a linearizable read through it succeeds. If a check could not run, the summary
says so instead of "All is well".

If --endpoints is a tunnel or a proxy, the members that this host cannot reach are judged by what
the others report.

The exit code is 1 if the cluster or a link to another data centre has a problem. With --services,
it is also 1 if there is any other problem, or if the services could not be checked.

With --follow, check every 5 seconds until Ctrl-C, and report the problems that begin, change or end.
An unreachable cluster is a problem too. COMMAND gets each report as JSON on standard input, and is
run again if it fails or takes over a minute.`,
		Example: `  muster ctl doctor
  muster ctl doctor --services
  muster ctl doctor --follow -- curl -fsS --json @- https://chat.example/hook
  muster ctl --endpoints https://10.0.0.1:2379 --cacert ca.crt \
    --cert client.crt --key client.key doctor -w json`,
		Args: func(cmd *cobra.Command, args []string) error {
			if follow {
				return nil
			}
			return noArgs(g)(cmd, args)
		},
		RunE: g.runPrinting(diagnosis{}, func(ctx context.Context, v *invocation, args []string) error {
			if delay < 0 || (!follow && v.cmd.Flags().Changed("for")) {
				return badArgs("--for needs --follow, and must not be negative")
			}
			if follow {
				return v.followProblems(ctx, delay, args)
			}
			e, err := v.examine(ctx)
			if err != nil {
				return err
			}
			found := diagnose(e)
			links, err := v.linkFindings(ctx, v.readTimeout(e))
			found.Findings = append(found.Findings, links...)
			found.addFailure("Links to other data centres", err)
			found.Quotas, err = v.quotaNotes(ctx, v.readTimeout(e))
			found.addFailure("Prefix quotas", err)
			found.QuotaHistory = quotaHistory(found.Quotas, found.Retention)
			found.addProblems(v.fetchProblems(ctx, e))
			if note := remoteNote(e); note != "" {
				found.notes = append(found.notes, note)
			}
			if err := v.print(found); err != nil {
				return err
			}
			if g.format != "simple" {
				for _, gap := range slices.Concat(found.gaps, found.notes) {
					_, _ = termescape.Fprintf(v.err, "%s\n", gap) // the result has been printed
				}
			}
			switch {
			case len(found.Findings) > 0:
				return reported{errors.New("the cluster has problems"), exitError}
			case services && found.otherProblems() > 0:
				return reported{errors.New("there are problems"), exitError}
			case services && !found.complete:
				return reported{errors.New("the services could not be checked"), exitError}
			}
			return nil
		}),
	}
	cmd.Flags().BoolVar(&services, "services", false, "also exit with code 1 for problems of services, hosts, queues, prefix quotas and enrollment")
	cmd.Flags().BoolVar(&follow, "follow", false, "keep checking, and print each change or pass it to COMMAND")
	cmd.Flags().DurationVar(&delay, "for", 30*time.Second,
		"with --follow, how long a problem must be present or absent before that is reported")
	return cmd
}
