package ctl

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/recipes/semaphore"
	"github.com/musterhq/muster/sdk"
)

func semaphoreCommand(g *globals) *cobra.Command {
	var ttl, permits, take int
	var limit waitLimit
	cmd := &cobra.Command{
		Use:   "semaphore NAME [COMMAND [ARG...]]",
		Short: "Hold a semaphore permit, or run a command while holding one",
		Long: `Acquire a permit. Waiters are served in order of arrival. Print the permit's key and hold the permit
until Ctrl-C, or run COMMAND, hold the permit until it exits, and exit with its exit code.

--permits is the total number of permits, and must be the same for all clients. It defaults to the
number stored in the key NAME. Write another number to that key to change it.

The exit code is 75 if the permits are still taken after --timeout, and 1 if the cluster is then
unreachable.

As under 'muster ctl lock', COMMAND inherits standard input, finds the key and token in its
environment, and gets SIGTERM and then SIGKILL if the lease cannot be renewed. If it has flags, put
'--' before it.`,
		Example: `  muster ctl semaphore restarts --permits 2 -- systemctl restart web
  muster ctl semaphore downloads --permits 10 --take 3 -- fetch-all.sh`,
		RunE: g.runPrinting(getResult{}, func(ctx context.Context, v *invocation, args []string) error {
			if len(args) == 0 {
				return badArgs("semaphore needs a name, optionally followed by a command")
			}
			h := &holder{invocation: v, argv: args[1:], limit: limit, name: args[0], value: "1"}
			return h.acquire(ctx, ttl, func(ctx context.Context, s *sdk.Session) (held, error) {
				return semaphore.New(s, args[0], permits).Acquire(ctx, take)
			})
		}),
	}
	cmd.Flags().IntVar(&permits, "permits", 0, "total number of permits (0: use the number stored for the existing semaphore)")
	cmd.Flags().IntVar(&take, "take", 1, "number of permits to acquire")
	cmd.Flags().IntVar(&ttl, "ttl", 10, "seconds until the permits are released if this process dies")
	limit.register(cmd.Flags(), "for the permits")
	return cmd
}
