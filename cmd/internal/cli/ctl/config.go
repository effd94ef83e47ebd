package ctl

import (
	"context"
	"errors"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/sdk"
)

func configCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "config",
		Short: "Roll out a configuration value in stages, and show who uses it",
		Example: `  muster ctl config publish app/limits limits.json
  muster ctl config status app/limits`,
	}
	cmd.AddCommand(configPublishCommand(g), configStatusCommand(g), configAbortCommand(g))
	return cmd
}

func configStatusCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "status KEY",
		Short: "Show which value each subscriber of a key uses",
		Long: `Show a key's rollout, if there is one, and the value that each subscriber uses. Programs that read
the key with a plain get or watch are not listed.`,
		Example: `  muster ctl config status app/limits`,
	}
	cmd.RunE = g.runForResult(configStatus{}, func(ctx context.Context, v *invocation, args []string) (result, error) {
		if len(args) != 1 {
			return nil, badArgs("config status needs one argument, the key")
		}

		s, err := v.readSetting(ctx, args[0])
		if errors.Is(err, sdk.ErrPermissionDenied) {
			err = withHint(exitError, err, "grant it with 'role set ROLE --keep --for viewer --prefix PREFIX'")
		}
		newConcealer(v, s, nil).status(&s)
		return configStatus{s.Key, inspect.DescribeSetting(s, time.Now())}, err
	})
	return cmd
}

func configAbortCommand(g *globals) *cobra.Command {
	var run rolloutRun
	cmd := &cobra.Command{
		Use:   "abort KEY",
		Short: "Withdraw a key's candidate value",
		Long: `Withdraw a candidate value, and wait until its subscribers have returned to the stored one, a
quarter at a time. The command fails if a subscriber was not seen to return. It succeeds if there is
no rollout, so a CI job can always run it to clean up.`,
		Example: `  muster ctl config abort app/limits`,
	}
	run.install(g, cmd, func(ctx context.Context, args []string) error {
		if len(args) != 1 {
			return badArgs("config abort needs one argument, the key")
		}
		return run.abort(ctx, args[0])
	})
	return cmd
}

func (r *rolloutRun) abort(ctx context.Context, key string) error {
	s, err := r.v.readSetting(ctx, key)
	if err != nil {
		return err
	}
	if s.Stored.Revision == 0 && s.Ignored == nil {
		return rollout.ErrNoKey
	}

	r.conceal = newConcealer(r.v, s, nil)
	err = r.drive(ctx, func(ctx context.Context) (rollout.Result, error) {
		return rollout.Abort(ctx, r.v.client, key, r.options)
	})
	switch {
	case errors.Is(err, rollout.ErrNoRollout):
		r.result.Outcome = outcomeNoRollout
		return nil
	case err != nil:
		return err
	}

	r.result.Outcome = outcomeWithdrawn
	if len(r.result.Unconfirmed)+len(r.result.Left) > 0 {
		return withHint(exitError, errors.New("some readers may still use the withdrawn value"),
			"one that is cut off returns when it reconnects; see the others with: "+r.commandLine("status", nil, key))
	}
	return nil
}

// readSetting connects, and returns the status of key within --command-timeout.
func (v *invocation) readSetting(ctx context.Context, key string) (rollout.Status, error) {
	if err := configrecord.CheckKey(key); err != nil {
		return rollout.Status{}, badArgs("%v", err)
	}

	ctx, client, err := v.openLimited(ctx)
	if err != nil {
		return rollout.Status{}, err
	}
	return rollout.Read(ctx, client, key)
}

func withHint(code int, err error, hint string) error {
	return &failure{code: code, text: message(err), hint: hint, cause: err}
}
