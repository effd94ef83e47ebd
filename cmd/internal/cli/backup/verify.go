package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/cli/archiveflags"
	"github.com/musterhq/muster/core/archive/replay"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

func verifyCommand() *cobra.Command {
	var from archiveflags.Flags
	cmd := &cobra.Command{
		Use:   "verify --from URL",
		Short: "Check that an archive can be restored",
		Long: `Download the whole archive and replay it in memory. The replayed state is compared with the hashes
that the cluster logged, and with each full snapshot. The command names every damaged or missing
object, and then exits with status 1. It also lists the gaps, which are not failures by themselves.

The result for each timeline is recorded in the archive, where 'muster backup status' and the backup
process find it. A wrong or missing key is not recorded, unless the key opens the neighboring
objects, which suggests damage. While the newest timeline has no full snapshot, the command fails
and records no success.`,
		Example: "  muster backup verify --from s3://backups/prod --identity backup.key",
		Args:    cobra.NoArgs,
		RunE: interruptible(func(ctx context.Context, cmd *cobra.Command) error {
			v, err := from.Open(ctx)
			if err != nil {
				return err
			}
			r, err := replay.Verify(ctx, v, replay.VerifyOptions{Timeline: from.Timeline, Progress: archiveflags.Progress(cmd.ErrOrStderr())})
			printMarkError(cmd.ErrOrStderr(), r.MarkErr)
			printReport(cmd.OutOrStdout(), r, err)
			if errors.Is(err, replay.ErrFailed) {
				return fmt.Errorf("%w: %s has %s", replay.ErrFailed, v, phrase.Count(len(r.Problems), "problem"))
			}
			return err
		}),
	}
	from.Add(cmd.Flags())
	return cmd
}

// printMarkError says why the result was not recorded. It suggests no remedy for read-only storage,
// which is a reasonable way to verify an archive.
func printMarkError(w io.Writer, err error) {
	if errors.Is(err, fs.ErrPermission) {
		fmt.Fprintln(w, "The result was not recorded, because the archive is read-only for this user")
	} else if err != nil {
		termescape.Fprintf(w, "Warning: the result was not recorded in the archive, so the cluster does not learn of it: %v\n", err)
	}
}

// printReport prints what a verification found before it ended with err.
func printReport(w io.Writer, r replay.Report, err error) {
	for _, p := range r.Problems {
		termescape.Fprintf(w, "Problem: %v\n", p)
	}
	if errors.Is(err, replay.ErrFailed) { // otherwise err names them
		for _, p := range r.Baseless {
			termescape.Fprintf(w, "Not verified: %v\n", p)
		}
	}
	if r.Bases+r.Segments == 0 {
		return
	}
	for _, p := range r.Locked {
		termescape.Fprintf(w, "Not verified: %v\n", p)
	}
	if err != nil && r.Time.IsZero() {
		return
	}
	for _, g := range r.Gaps {
		fmt.Fprintf(w, "Gap from %v to %v: %s\n", g.Before.To, g.After.From, g.Cause.Describe())
	}
	fmt.Fprintf(w, "Read %s and %s in %s\nReplayed %s; %s; %s matched the replay\n",
		phrase.Count(r.Bases, "base"), phrase.Count(r.Segments, "segment"), phrase.Count(r.Timelines, "timeline"),
		phrase.Count(r.Commands, "command"), describeChecks(r.Checks), phrase.Count(r.BasesCompared, "later base"))
	if err == nil {
		fmt.Fprintln(w, "The archive is intact")
	}
}
