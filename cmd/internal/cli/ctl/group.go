package ctl

import (
	"context"
	"os"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/recipes/group"
	"github.com/musterhq/muster/sdk"
)

func groupCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "group",
		Short: "Join a group, or list and watch its members",
		Example: `  muster ctl group join workers 10.0.0.7 -- worker.sh
  muster ctl group watch workers`,
	}
	cmd.AddCommand(groupJoinCommand(g), groupListCommand(g), groupWatchCommand(g))
	return cmd
}

func groupJoinCommand(g *globals) *cobra.Command {
	var ttl int
	cmd := &cobra.Command{
		Use:   "join NAME [VALUE] [-- COMMAND [ARG...]]",
		Short: "Join a group, optionally while running a command",
		Long: `Join a group with a value that is visible to other clients and defaults to the host name. Print the
member's key and stay in the group until Ctrl-C, or run COMMAND, stay until it exits, and exit with
its exit code.

COMMAND gets the same environment, input and signals as under 'muster ctl lock'.`,
		Example: `  muster ctl group join workers
  muster ctl group join workers 10.0.0.7:8080 -- worker.sh`,
		RunE: g.runPrinting(getResult{}, func(ctx context.Context, v *invocation, args []string) error {
			var command []string
			if dash := v.cmd.ArgsLenAtDash(); dash >= 0 {
				args, command = args[:dash:dash], args[dash:]
			}
			if len(args) != 1 && len(args) != 2 {
				return badArgs("group join needs a group name and an optional value; put '--' before a command")
			}
			if len(args) == 1 {
				host, err := os.Hostname()
				if err != nil {
					return err
				}
				args = append(args, host)
			}
			h := &holder{invocation: v, argv: command}
			return h.acquire(ctx, ttl, func(ctx context.Context, s *sdk.Session) (held, error) {
				return group.New(s.Client(), args[0]).Join(ctx, s, []byte(args[1]))
			})
		}),
	}
	cmd.Flags().IntVar(&ttl, "ttl", 10, "seconds after which this process is removed from the group if it dies")
	return cmd
}

func groupListCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "list NAME",
		Short:   "List the members of a group",
		Long:    `List the members of a group in the order in which they joined: value, key and join revision.`,
		Example: "  muster ctl group list workers",
		RunE: g.runForResult(groupResult{}, func(ctx context.Context, v *invocation, args []string) (result, error) {
			if len(args) != 1 {
				return nil, badArgs("group list needs one argument, the group's name")
			}
			client, err := v.open(ctx)
			if err != nil {
				return nil, err
			}
			view, err := group.New(client, args[0]).Members(ctx)
			return v.listed(newGroupResult(view), "No members. Add one with 'muster ctl group join NAME'."), err
		}),
	}
}

func groupWatchCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "watch NAME",
		Short: "Watch members join and leave a group",
		Long: `Print the members of a group, and then one line for each member that joins ("+") or leaves ("-"),
with its value and key. With -w json, each line is the whole group after a change.`,
		Example: `  muster ctl group watch workers
  muster ctl group watch workers -w json | while read -r view; do …; done`,
		RunE: g.runPrinting(groupChange{}, func(ctx context.Context, v *invocation, args []string) error {
			if len(args) != 1 {
				return badArgs("group watch needs one argument, the group's name")
			}
			client, err := v.open(ctx)
			if err != nil {
				return err
			}
			ctx, stop := v.interruptible(ctx)
			defer stop()
			v.warnIfUnreachable(ctx, client, args[0])
			var last group.View
			for view, err := range group.New(client, args[0]).Watch(ctx) {
				if ctx.Err() != nil {
					return nil
				}
				if err != nil {
					return err
				}
				if err := v.print(newGroupChange(last, view)); err != nil {
					return err
				}
				last = view
			}
			return nil
		}),
	}
}
