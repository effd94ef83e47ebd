package ctl

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/recipes/barrier"
)

func barrierCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "barrier",
		Short: "Make processes wait until a barrier is lowered",
		Example: `  muster ctl barrier raise migration
  muster ctl barrier wait migration && start-web   # on every host
  muster ctl barrier lower migration`,
	}
	for _, c := range []struct {
		use, short, long string
		do               func(*barrier.Barrier, context.Context) error
	}{
		{
			"raise", "Raise a barrier", "Raise a barrier. It stays raised until it is lowered, even if the process that raised it dies.", (*barrier.Barrier).Raise,
		},
		{"lower", "Lower a barrier", "Lower a barrier, which releases all waiting processes.", (*barrier.Barrier).Lower},
		{
			"wait", "Wait until a barrier is lowered", `Wait until a barrier is lowered. A barrier that was never raised counts as lowered. The exit code is
0 only if the command saw that the barrier was lowered.`,
			(*barrier.Barrier).Wait,
		},
	} {
		cmd.AddCommand(&cobra.Command{
			Use: c.use + " NAME", Short: c.short, Long: c.long, Example: "  muster ctl barrier " + c.use + " migration",
			RunE: g.run(func(ctx context.Context, v *invocation, args []string) error {
				if len(args) != 1 {
					return badArgs("barrier %s needs one argument, the barrier's name", c.use)
				}
				client, err := v.open(ctx)
				if err != nil {
					return err
				}
				ctx, stop := v.interruptible(ctx)
				defer stop()
				if c.use == "wait" {
					v.warnIfUnreachable(ctx, client, args[0])
				}
				if err := c.do(barrier.New(client, args[0]), ctx); err != nil {
					return waitError(ctx, err)
				}
				return nil
			}),
		})
	}
	return cmd
}
