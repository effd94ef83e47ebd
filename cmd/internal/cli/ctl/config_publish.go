package ctl

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/keysync"
	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
)

// A publication is one run of "config publish".
type publication struct {
	rolloutRun
	dryRun     bool
	allowEmpty bool
	services   []string
}

func configPublishCommand(g *globals) *cobra.Command {
	var p publication
	cmd := &cobra.Command{
		Use:   "publish KEY FILE",
		Short: "Send a value to a key's subscribers in stages, and store it if all accept",
		Long: `Show how FILE differs from the key, and send it as a candidate to one subscriber and then to a
quarter at a time. The key is written only after all have applied the value and are still there. If
one refuses it, leaves or stays silent, all return to the stored value. If FILE is -, read standard
input.

Unless the output is a terminal, the command names the fields or lines that change, but omits their
values, also from subscribers' errors. --dry-run then shows the changed lines, and no others.

The subscribers also return to the stored value if a check of a healthy instance begins to warn or
fail, or if the instance is gone without a drain or has failed twice. This covers the instances of
the subscribers that have the value, if they run under 'registrar run' or have registered
themselves, and all instances of a --service. If any instance is watched, subscribers that start
later get the value together, in one last pause.

With --allow-exits, a Python or Node subscriber may exit with status 0. One subscriber of each
program must still stay for a pause: if it exits, the newest replica started since the rollout began
takes over. The value is withdrawn if none starts within a pause (at least 10s), or at the third
such exit.

The command does not ask for confirmation. If it is interrupted, repeat it to resume, or run
'config abort'. A plain 'put' ends the rollout, and takes effect at once.

Progress goes to standard error. With -w json, the field "outcome" is published, unchanged, previewed,
withdrawn, superseded, not-started or unknown.

Exit codes: 0 published, unchanged or previewed; 1 the rollout failed, or a put ended it, even with
the same value; 3 the file is unreadable, empty or too large; 75 another value is being published;
130 and 143 interrupted.`,
		Example: `  muster ctl config publish app/limits limits.json
  muster ctl config publish nginx/limits limits.conf --service www
  render-limits | muster ctl config publish app/limits - --pause 1m -w json`,
	}
	f := cmd.Flags()
	f.DurationVar(&p.options.Pause, "pause", 10*time.Second,
		"how long each stage must use the value before the next; with checks or --service, the default is "+
			rollout.CheckDelay.String()+", or longer for slow checks")
	f.StringArrayVar(&p.services, "service", nil,
		"let all instances of this `service` veto each stage, besides the subscribers' own; may be repeated")
	f.BoolVar(&p.allowEmpty, "allow-empty", false, "publish the value even if it is empty or only white space")
	f.BoolVar(&p.options.AllowExits, "allow-exits", false,
		"tolerate subscribers that exit normally, such as recycled workers")
	f.BoolVar(&p.options.ReplaceAbandoned, "replace-abandoned", false,
		"first withdraw another value whose rollout is abandoned")
	f.DurationVar(&p.options.Timeout, "timeout", 5*time.Minute,
		"withdraw the value if a subscriber is silent for this long; 0 waits forever")
	f.BoolVar(&p.dryRun, "dry-run", false, "show the changed lines, and send no candidate")
	f.BoolVar(&p.options.HideErrors, "no-diff", false, "omit the difference and subscribers' errors altogether")
	p.install(g, cmd, p.publish)
	return cmd
}

func (p *publication) publish(ctx context.Context, args []string) error {
	switch {
	case len(args) != 2 || args[1] == "":
		return badArgs("config publish needs two arguments: the key, and the file or - for standard input")
	case p.options.Pause < 0 || p.options.Timeout < 0:
		return badArgs("--pause and --timeout must not be negative")
	}
	health, err := newServiceHealth(p.services)
	if err != nil {
		return err
	}

	value, err := readOfferedValue(p.v.in, args[1])
	if err != nil {
		return withHint(exitInput, err, "nothing was offered")
	}
	if len(bytes.TrimSpace(value)) == 0 && !p.allowEmpty { // whatever produced it has probably failed
		source, problem := args[1], "is empty"
		if source == "-" {
			source = "standard input"
		}
		if len(value) > 0 {
			problem = "holds only white space"
		}
		return withHint(exitInput, fmt.Errorf("%s %s", source, problem),
			"nothing was offered; to publish an empty value, add --allow-empty")
	}
	s, err := p.v.readSetting(ctx, args[0])
	if err != nil {
		return err
	}
	if s.Stored.Revision == 0 {
		return rollout.ErrNoKey
	}
	if err := health.open(ctx, p.v, s.Offer, &p.options); err != nil {
		return err
	}
	p.result.Services = p.services
	if !bytes.Equal(s.Stored.Data, value) {
		err := health.previewReaders(ctx, p.v, s.Readers, p.options.Pause)
		if p.dryRun && errors.Is(err, errServiceUnreadable) { // a preview may use a narrower role
			p.v.notef("Warning: this role could not publish the value: %s\n", message(err))
		} else if err != nil {
			return err
		}
	}

	p.conceal = newConcealer(p.v, s, value)
	p.showDiff(s, value)
	if p.dryRun {
		p.result.Outcome, p.result.Readers = outcomePreviewed, len(s.Readers)
		return nil
	}
	if s.Offer != nil && s.Offer.Failure == "" && bytes.Equal(s.Offer.Value, value) {
		p.v.notef("Resuming the rollout of this value.\n")
	}
	return p.drive(ctx, func(ctx context.Context) (rollout.Result, error) {
		done, err := rollout.Publish(ctx, p.v.client, s.Key, value, p.options)
		p.result.Outcome = outcomePublished // drive replaces it after an error
		if done.Unchanged {
			p.result.Outcome = outcomeUnchanged
		} else if err == nil && len(p.services)+len(health.own.trying) == 0 {
			p.v.notef("Health was not checked, because no reader names an instance. " +
				"With --service NAME, a service's checks can veto each stage.\n")
		}
		return done, err
	})
}

// showDiff adds the difference to the result. Plain output shows it at once.
func (p *publication) showDiff(s rollout.Status, value []byte) {
	d := p.v.valueDiff(p.dryRun)(s.Stored.Data, value)
	if p.options.HideErrors || len(d.Lines) == 0 {
		return
	}

	p.result.Diff, p.result.Truncated = d.Lines, d.Truncated
	if p.v.g.format == "simple" {
		printChange(p.v.results, keysync.ChangeEntry{
			Action: keysync.Update, Key: s.Key, Diff: d.Lines, Truncated: d.Truncated,
		})
	}
}

// readOfferedValue reads the named file, or in if the name is "-".
func readOfferedValue(in io.Reader, name string) ([]byte, error) {
	if name != "-" {
		f, err := os.Open(name)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		in = f
	}

	value, err := io.ReadAll(io.LimitReader(in, configrecord.MaxValue+1))
	switch {
	case err != nil:
		return nil, err
	case len(value) > configrecord.MaxValue:
		return nil, fmt.Errorf("the value is too large: the limit is %d KiB", configrecord.MaxValue>>10)
	}
	return value, nil
}
