package ctl

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/recipes/semaphore"
	"github.com/musterhq/muster/sdk"
)

func semaphoreCommand(g *globals) *cobra.Command {
	var ttl, permits, take int
	cmd := &cobra.Command{
		Use:   "semaphore NAME [COMMAND [ARG...]]",
		Short: "Hold one of a number of permits, or run a command under it",
		Long: `Wait for a permit, first come first served; then print its key and hold it until Ctrl-C, or run COMMAND and hold it for
as long as that runs. The exit code is COMMAND's.

--permits says how many there are, and everybody has to say the same; without it, what is stored counts. It is stored in the
key NAME: put another number there to change it.

COMMAND gets what it would get from 'muster ctl lock': this program's input, the permit's key and token in its environment, and
SIGTERM, then SIGKILL, if the lease can't be kept alive. Its flags need '--' before it.`,
		Example: `  muster ctl semaphore restarts --permits 2 -- systemctl restart web
  muster ctl semaphore downloads --permits 10 --take 3 -- fetch-all.sh`,
		RunE: g.printing(getResult{}, func(ctx context.Context, v *invocation, p Printer, args []string) error {
			if len(args) == 0 {
				return badArgs("semaphore needs a name, and takes a command to run")
			}
			ctx, stop := v.interruptible(ctx)
			defer stop()
			return v.withTurn(ctx, ttl, func(s *sdk.Session) (held, error) {
				return semaphore.New(s, args[0], permits).Acquire(ctx, take)
			}, func(s *sdk.Session, h held) error { return v.hold(ctx, s, p, h, args[1:]) })
		}),
	}
	cmd.Flags().IntVar(&permits, "permits", 0, "how many there are; 0: as many as are stored")
	cmd.Flags().IntVar(&take, "take", 1, "how many to take at once")
	cmd.Flags().IntVar(&ttl, "ttl", 10, "seconds until they are free again if this program dies")
	return cmd
}
