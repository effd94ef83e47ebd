package ctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/cli/archiveflags"
	"github.com/musterhq/muster/cmd/internal/keysync"
	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/sdk"
)

type undoFlags struct {
	syncFlags
	to, until    string
	archive      archiveflags.Flags
	otherCluster bool
	literal      bool
}

func undoCommand(g *globals) *cobra.Command {
	var o undoFlags
	cmd := &cobra.Command{
		Use:   "undo PREFIX --to TIME|REVISION",
		Short: "Return the keys under a prefix to an earlier state",
		Long: `Return the keys under a prefix to their state at an earlier time or revision. Deleted keys are created
again, changed keys get their old values, and newer keys are deleted.

The command shows what would change, and prints a command that makes only those changes: with
--previewed, it leaves alone the keys that changed after the preview. --yes applies the changes and
prints how to reverse them. It stops if another client changes one of the keys meanwhile. A large
undo takes several transactions and is not atomic; if it stops, it prints how to finish. Unless the
output is a terminal, --yes prints no values.

With --until, only the changes between --to and --until are undone. A key that changed again after
--until is listed and left alone.

Keys that had or have a lease are left alone, and so are the keys that a Consul session holds. The
keys under /muster/ are left alone unless PREFIX is inside it or --include-system is given. Missing
drains and maintenance then come back until their deadlines.

Queues, topics, counters, barriers and the records of hosts only get back what they lack: no item or
message is deleted, and no sequence number is lowered. The preview lists what is skipped, and why.

If PREFIX ends in a letter or digit and matches a folder, or is itself a key, the command needs
--literal to change or delete the keys beside it, as the prefix /shop would do in /shopping/. To
restore one key, use 'get --at' and 'put'.

If the revision has been compacted, --from reads it from a backup archive.`,
		Example: `  muster ctl undo /shop/ --to 10m
  muster ctl undo /shop/ --to 1234 --yes
  muster ctl undo /shop/ --to 1234 --until 1240
  muster ctl undo /shop/ --to '2026-03-01 14:05' --from s3://backups/prod \
    --identity backup.key`,
	}
	o.register(cmd)
	cmd.Flags().StringVar(&o.to, "to", "", "the `time` or revision to return to: 14:05, 2026-03-01T14:05:00Z, 10m for ten minutes ago, or 1234")
	cmd.Flags().StringVar(&o.until, "until", "", "undo only the changes up to this `time` or revision, and keep later ones")
	addLiteralFlag(cmd.Flags(), &o.literal)
	o.archive.Add(cmd.Flags())
	cmd.Flags().BoolVar(&o.otherCluster, otherClusterFlag, false, "accept an archive of an unrelated cluster for --from")
	cmd.RunE = g.runSync(o.run)
	help.Group(cmd, "Reading history from a backup", "from identity timeline allow-other-cluster s3-*")
	return cmd
}

func (o *undoFlags) run(ctx context.Context, v *invocation, args []string) error {
	switch {
	case len(args) != 1:
		return badArgs("undo needs one argument, the key prefix; use '' for all keys")
	case o.to == "":
		return badArgs("undo needs --to with a time or a revision, such as --to 10m")
	case o.archive.From == "" && (o.archive.Given() || o.otherCluster || v.cmd.Flags().Changed("from")):
		return badArgs("no archive: set --from to a directory or to s3://BUCKET/PREFIX")
	}
	m, err := parseMoment("--to", o.to)
	if err = errors.Join(err, o.check()); err != nil {
		return err
	}
	var end moment.Moment
	hasEnd := v.cmd.Flags().Changed("until")
	if hasEnd {
		if end, err = parseMoment("--until", o.until); err != nil {
			return err
		}
	}
	c, err := v.keysync(ctx)
	if err != nil {
		return err
	}
	past, timeline, err := o.stateAt(ctx, v, c, args[0], m)
	if err != nil {
		return err
	}
	origin := ""
	if o.archive.Given() {
		origin = " of the archive"
	}
	r := syncResult{To: past.Revision(), Source: fmt.Sprintf("revision %d%s", past.Revision(), origin)}
	if m.Revision == 0 {
		if m.Age != 0 {
			m.Time = m.Time.Truncate(time.Second)
		}
		r.Source += ", the state at " + moment.Format(m.Time)
	}
	flags := []typedFlag{revisionFlag("to", r.To)}
	var until keysync.State
	if hasEnd {
		var endTimeline string
		switch until, endTimeline, err = o.stateAt(ctx, v, c, args[0], end); {
		case err != nil:
			return hintIfUntilTooLate(err)
		case endTimeline != timeline:
			return badArgs("--to and --until are in different timelines of the archive: choose two moments of one timeline")
		case until.Revision() < r.To:
			return badArgs("--until is revision %d, which is before revision %d of --to: swap them", until.Revision(), r.To)
		}
		r.Until = until.Revision()
		r.Source += fmt.Sprintf(", for the keys that changed up to revision %d", r.Until)
		flags = append(flags, revisionFlag("until", r.Until))
	}
	flags = append(flags, slices.DeleteFunc(o.local, func(f typedFlag) bool { return f.name == "to" || f.name == "until" })...)
	if timeline != "" && o.archive.Timeline == "" {
		flags = append(flags, typedFlag{"timeline", "--timeline " + timeline})
	}
	makePlan := func(options keysync.Options) (plan *keysync.Plan, err error) {
		if hasEnd {
			plan, err = c.PlanUndoSpan(ctx, args[0], past, until, options)
		} else {
			plan, err = c.PlanUndo(ctx, args[0], past, options)
		}
		if err == nil && !o.literal {
			plan.Refusal = cmp.Or(plan.CheckSiblings(), plan.Refusal)
		}
		if errors.Is(err, sdk.ErrCompacted) {
			err = &failure{code: exitError, text: err.Error(), hint: "nothing was changed; " + archiveHint, cause: err}
		}
		if !o.archive.Given() {
			err = v.explainRevision(ctx, err, r.To, r.Until)
		}
		return plan, err
	}
	return o.sync(ctx, v, c, r, syncJob{argument: args[0], flags: flags, plan: makePlan})
}

// stateAt returns the state at m, from the archive if there is one. See readArchive for timeline.
func (o *undoFlags) stateAt(ctx context.Context, v *invocation, c keysync.Cluster, prefix string, m moment.Moment) (_ keysync.State, timeline string, _ error) {
	if o.archive.Given() {
		return o.readArchive(ctx, v, prefix, m)
	}
	rev, err := v.revisionAt(ctx, m)
	return c.At(rev), "", err
}
