package fromconsul

import (
	"context"
	"errors"
	"io"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/registry/consuldef"
)

const (
	copyInterval = time.Second
	// writeTime is how long Consul's API and files may disagree during a write.
	writeTime = 200 * time.Millisecond
)

var errIncomplete = errors.New("the copy is incomplete")

func copyCommand(agent Agent) *cobra.Command {
	var once bool
	cmd := &cobra.Command{
		Use:   "copy CONSUL-DATA-DIR",
		Short: "Keep this host's registrations copied from Consul",
		Long: `Copies what programs have written to Consul's agent: services, checks, heartbeats and maintenance.
It repeats that every second, until it is stopped or Muster's agent answers at Consul's address. The copies then stay.

It removes only what it has copied, and nothing while Consul does not answer. What a program writes to Muster's agent
is left alone, until it writes that to Consul again.`,
		Example: "  sudo -E muster from-consul copy /opt/consul\n  sudo -E muster from-consul copy /opt/consul --once",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := checkDataDir(args[0], ""); err != nil {
				return err
			}
			consul, err := consulAPI()
			if err != nil {
				return err
			}

			c := &copier{
				agent: agent, consul: consul, dir: args[0], out: cmd.OutOrStdout(),
				warnings: cmd.ErrOrStderr(),
			}
			if once {
				return c.runOnce(cmd.Context())
			}
			return c.follow(cmd.Context())
		},
	}
	cmd.Flags().BoolVar(&once, "once", false, "copy once, and exit with 1 if anything could not be copied")
	return cmd
}

type copier struct {
	agent         Agent
	consul        *api
	dir           string
	out, warnings io.Writer

	catalog map[string]definition // the host's services, as Consul's servers listed them last

	problems []string // those that were printed last
	complete bool     // whether that was printed last
}

func (c *copier) runOnce(ctx context.Context) error {
	for more := true; more; {
		result, err := c.copyAll(ctx, false)
		if err != nil {
			return err
		}
		c.print(result)
		more = result.More
	}
	if !c.complete {
		return errIncomplete
	}
	return nil
}

// follow copies repeatedly. It outlasts every error, because either agent may be restarting.
func (c *copier) follow(ctx context.Context) error {
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	for first := true; ; first = false {
		result, err := c.copyAll(ctx, true)
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, errNotConsul) && first:
			return err
		case errors.Is(err, errNotConsul):
			termescape.Fprintf(c.out, "Muster's agent has taken Consul's address, so the copying has ended.\n")
			return nil
		case err != nil:
			result.Problems = []string{"nothing is copied or removed for now: " + err.Error()}
		}
		c.print(result)
		if !result.More {
			retry.Sleep(ctx, copyInterval)
		}
	}
}

func (c *copier) copyAll(ctx context.Context, following bool) (result consuldef.CopyResult, _ error) {
	originals, problems, err := c.read(ctx)
	if len(problems) > 0 && retry.Sleep(ctx, writeTime) {
		earlier := problems
		originals, problems, err = c.read(ctx)
		problems = slices.DeleteFunc(problems, func(p string) bool { return !slices.Contains(earlier, p) })
	}
	if err != nil {
		return result, err
	}

	if result, err = c.agent.Copy(ctx, CopyRequest{originals, following}); err != nil {
		if s, failure := c.agent.Settings(ctx); failure == nil && s.API == "" {
			err = errNoAPI
		}
	}
	result.Problems = append(problems, result.Problems...)
	return result, err
}

func (c *copier) read(ctx context.Context) (originals []consuldef.Original, problems []string, _ error) {
	h, err := readHost(ctx, c.consul, c.dir)
	if err == nil {
		c.overrideTags(ctx, h)
		originals, problems = h.originals()
	}
	return originals, problems, err
}

// print prints what is new in a result.
func (c *copier) print(result consuldef.CopyResult) {
	for _, change := range result.Changes {
		termescape.Fprintf(c.out, "%s\n", change)
	}
	for _, problem := range result.Problems {
		if !slices.Contains(c.problems, problem) {
			termescape.Fprintf(c.warnings, "Warning: %s\n", problem)
		}
	}

	complete := len(result.Problems) == 0 && !result.More
	if complete && !c.complete {
		termescape.Fprintf(c.out, "The copy is up to date.\n")
	}
	c.problems, c.complete = result.Problems, complete
}
