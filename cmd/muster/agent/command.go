package agent

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/muster/supervisor"
	"github.com/musterhq/muster/internal/typed"
)

// Command is `muster agent`.
func Command() *cobra.Command {
	commandLine := assignments{}
	cmd := &cobra.Command{
		Use:     "agent",
		Short:   "Register this host's services and answer its lookups, also while the cluster is down",
		Example: `  muster agent --config /etc/muster/agent.yaml`,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return run(cmd, func() (*config, error) { return read(commandLine, os.Getenv) })
		},
	}
	newConfig(allParts()...).schema.flags.VisitAll(func(f *pflag.Flag) {
		f.Value = recorded{f.Value, f.Name, commandLine}
		if f.DefValue == "[]" {
			f.DefValue = ""
		}
		cmd.Flags().AddFlag(f)
	})
	return cmd
}

// recorded notes what the command line gives a flag, so that each reload can apply it again.
type recorded struct {
	pflag.Value
	name string
	into assignments
}

func (r recorded) Set(v string) error {
	r.into[r.name] = assignment{"--" + r.name, append(r.into[r.name].values, v)}
	return r.Value.Set(v)
}

// run runs an agent until a signal stops it. It calls load at the start and for each reload.
func run(cmd *cobra.Command, load func() (*config, error)) error {
	ctx, stop := signal.NotifyContext(cmd.Context(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)
	defer signal.Stop(hangups)
	cfg, err := load()
	if err == nil {
		err = cfg.validate()
	}
	if err != nil {
		return err
	}
	level, _ := typed.Level(cfg.logLevel)
	log := slog.New(slog.NewTextHandler(cmd.ErrOrStderr(), &slog.HandlerOptions{Level: level}))
	a, err := open(ctx, cfg, log)
	if err != nil {
		return err
	}
	log.Info("agent is ready")
	supervisor.Tell(log, supervisor.Ready)
	for {
		select {
		case <-hangups:
			next, err := load()
			if err == nil {
				err = next.validate()
			}
			if err == nil {
				err = a.reload(next)
			}
			if err != nil {
				log.Error("configuration not reloaded; the old one stays in force", "error", err)
			}
		case err := <-a.failed:
			return errors.Join(err, a.close())
		case <-ctx.Done():
			supervisor.Tell(log, supervisor.Stopping)
			log.Info("stopping", "cause", context.Cause(ctx))
			return a.close()
		}
	}
}
