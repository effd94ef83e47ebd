package backup

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/core/archive/replay"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/process/config"
)

// interruptible returns a RunE function whose context ends at the first signal, so that run can
// clean up. A second signal ends the process.
func interruptible(run func(context.Context, *cobra.Command) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, _ []string) error {
		ctx, stop := signal.NotifyContext(cmd.Context(), os.Interrupt, syscall.SIGTERM)
		defer stop()
		context.AfterFunc(ctx, stop)
		err := run(ctx, cmd)
		if err != nil && ctx.Err() != nil {
			return fmt.Errorf("%s was interrupted", cmd.Name())
		}
		return err
	}
}

// parseMoment parses the value of a flag, which is the zero moment if the flag was not given. An
// empty value is a mistake, such as an unset shell variable.
func parseMoment(cmd *cobra.Command, flag string) (moment.Moment, error) {
	f := cmd.Flags().Lookup(flag)
	if !f.Changed {
		return moment.Moment{}, nil
	}
	m, err := moment.Parse(f.Value.String(), time.Now())
	if err != nil {
		return m, config.Usage(fmt.Errorf("--%s: %w", flag, err))
	}
	return m, nil
}

// An outputFormat is the value of --write-out.
type outputFormat struct{ json bool }

func (o *outputFormat) addFlag(cmd *cobra.Command) {
	cmd.Flags().VarP(o, "write-out", "w", "output format: simple or json")
}

func (o *outputFormat) Type() string { return "format" }

func (o *outputFormat) String() string {
	if o.json {
		return "json"
	}
	return "simple"
}

func (o *outputFormat) Set(s string) error {
	if s != "simple" && s != "json" {
		return fmt.Errorf("%q is not an output format: use simple or json", s)
	}
	o.json = s == "json"
	return nil
}

// describeChecks says how many of the hashes in the log a replay could compare.
func describeChecks(c replay.Checks) string {
	if c == (replay.Checks{}) {
		return "no hash checks to compare"
	}
	text := phrase.Count(c.Matched, "hash check") + " matched"
	if c.Outvoted > 0 {
		text += fmt.Sprintf(", %d came from a member whose own state was wrong", c.Outvoted)
	}
	if c.Disputed > 0 {
		text += fmt.Sprintf(", %d differed on the member that the runner followed, which may have diverged", c.Disputed)
	}
	if c.Skipped > 0 {
		text += fmt.Sprintf(", %d could not be compared", c.Skipped)
	}
	return text
}
