package ctl

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/base/option"
	"github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/sdk"
)

func electCommand(g *globals) *cobra.Command {
	var listen bool
	var ttl int
	var limit waitLimit
	cmd := &cobra.Command{
		Use:   "elect NAME [VALUE] [-- COMMAND [ARG...]]",
		Short: "Campaign in an election, run a command as its leader, or observe it",
		Long: `Campaign in an election with VALUE. Once elected, print the leader key and remain leader until
Ctrl-C, then resign. With -l, print each new leader instead.

With COMMAND, run it while leader. If the leadership is lost, stop COMMAND and campaign again. When
COMMAND exits by itself, resign and exit with its exit code. COMMAND gets the same environment,
input and signals as under 'muster ctl lock', but a standby ignores SIGHUP.

--timeout limits each campaign. The exit code is then 75 if another candidate still leads, and 1 if
the cluster is unreachable.

With COMMAND, VALUE defaults to the host's name. A single word after '--' is the VALUE if it begins
with a dash, or if the program runs under the name etcdctl.`,
		Example: `  muster ctl elect primary 10.0.0.7:8080
  muster ctl elect scheduler --ttl 10 -- ./scheduler
  muster ctl elect primary -l`,
		RunE: g.runPrinting(getResult{}, func(ctx context.Context, v *invocation, args []string) error {
			h := &holder{invocation: v, signals: signalPolicy{standby: true}, limit: limit}
			dash := v.cmd.ArgsLenAtDash()
			if dash == 2 {
				args, h.argv = args[:dash], args[dash:]
			} else if dash == 1 && len(args) > 1 && !strings.HasPrefix(args[1], "-") && !g.isEtcdctl {
				host, err := os.Hostname()
				if err != nil {
					return badArgs("cannot use the host's name (%v): specify a VALUE before '--'", err)
				}
				args, h.argv = []string{args[0], host}, args[dash:]
			}
			switch {
			case len(args) != 1 && len(args) != 2:
				return badArgs("elect takes one election name argument and an optional proposal argument")
			case len(args) == 1 && !listen:
				return badArgs("no proposal argument but -l not set")
			case len(args) == 2 && listen:
				return badArgs("proposal given but -l is set")
			case listen && limit.timeout != 0:
				return badArgs("elect: --timeout limits a campaign, and cannot be combined with -l")
			}
			if listen {
				return v.observe(ctx, args[0])
			}
			h.name, h.value = args[0], args[1]
			return h.run(ctx, func(ctx context.Context, client *sdk.Client, hooks hold.Hooks) error {
				return h.campaign(ctx, client, args[0], args[1], election.WithSessionKey(),
					election.WithTTL(time.Duration(ttl)*time.Second), option.Internal[election.Option](hooks))
			})
		}),
	}
	cmd.Flags().BoolVarP(&listen, "listen", "l", false, "observe the election instead of campaigning")
	cmd.Flags().IntVar(&ttl, "ttl", 60, "seconds until leadership is released if this process dies")
	limit.register(cmd.Flags(), "to be elected")
	return cmd
}

// campaign uses the leadership once, and again each time that a job is stopped by its loss.
func (h *holder) campaign(ctx context.Context, client *sdk.Client, name, value string, opts ...election.Option) error {
	campaigning, finish := context.WithCancel(ctx)
	defer finish()
	err := election.Run(campaigning, client, name, []byte(value), func(_ context.Context, l *election.Leadership) error {
		err := h.use(ctx, l)
		lost := errors.Is(err, sdk.ErrSessionLost) || errors.Is(err, election.ErrNotLeader)
		if !lost || len(h.argv) == 0 || ctx.Err() != nil {
			finish()
			return nil
		}
		fmt.Fprintf(h.err, "Warning: %s; campaigning again\n", message(err))
		h.used = false
		h.limit.restart()
		return err
	}, opts...)
	if h.used {
		return h.result
	}
	return err
}

func (v *invocation) observe(ctx context.Context, name string) error {
	ctx, stop := v.interruptible(ctx)
	defer stop()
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
		if err := v.printKey(ctx, e.Leader.Key, e.Revision, "elect: observer lost"); err != nil {
			return err
		}
	}
	return nil
}
