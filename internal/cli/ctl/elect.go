package ctl

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/waitkey"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/sdk"
)

func electCommand(g *globals) *cobra.Command {
	var listen bool
	var ttl int
	cmd := &cobra.Command{
		Use:   "elect NAME [VALUE]",
		Short: "Campaign in an election, or observe it",
		Long: `Campaign in an election with VALUE. Once elected, print the leader key and remain leader until
Ctrl-C, then resign. With -l, print each new leader instead.`,
		Example: `  muster ctl elect primary 10.0.0.7:8080
  muster ctl elect primary -l`,
		RunE: g.runWithPrinter(getResult{}, func(ctx context.Context, v *invocation, p Printer, args []string) error {
			switch {
			case len(args) != 1 && len(args) != 2:
				return badArgs("elect takes one election name argument and an optional proposal argument")
			case len(args) == 1 && !listen:
				return badArgs("no proposal argument but -l not set")
			case len(args) == 2 && listen:
				return badArgs("proposal given but -l is set")
			}
			ctx, stop := v.interruptible(ctx)
			defer stop()
			if listen {
				return v.observe(ctx, p, args[0])
			}
			return v.withAcquired(ctx, ttl, func(s *sdk.Session) (held, error) {
				return election.New(s, args[0], election.WithSessionKey()).Campaign(waitkey.WithPrivateSession(ctx), []byte(args[1]))
			}, func(s *sdk.Session, h held) error { return v.lead(ctx, s, p, h) })
		}),
	}
	cmd.Flags().BoolVarP(&listen, "listen", "l", false, "observe the election instead of campaigning")
	cmd.Flags().IntVar(&ttl, "ttl", 60, "seconds until leadership is released if this process dies")
	return cmd
}

// lead prints the leader's key and remains leader until the command is interrupted.
func (v *invocation) lead(ctx context.Context, s *sdk.Session, p Printer, l held) error {
	if err := v.printKey(ctx, p, l.Key(), 0, "elect: leadership lost on init"); err != nil {
		return err
	}
	select {
	case <-ctx.Done():
		return nil
	case <-l.Context().Done():
		return holdEnded(l.Context(), s, "elect: session expired") //nolint:contextcheck // only its cause is read
	}
}

func (v *invocation) observe(ctx context.Context, p Printer, name string) error {
	client, err := v.open(ctx)
	if err != nil {
		return err
	}
	v.warnIfUnreachable(ctx, client, name)
	for e, err := range election.NewObserver(client, name).Observe(ctx) {
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil:
			return wrapFailure(exitError, "elect: observer lost: %s", err)
		case e.Leader == nil:
			continue
		}
		if err := v.printKey(ctx, p, e.Leader.Key, e.Revision, "elect: observer lost"); err != nil {
			return err
		}
	}
	return nil
}
