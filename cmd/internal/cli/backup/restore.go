package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/cli/archiveflags"
	"github.com/musterhq/muster/cmd/internal/cli/restoreflags"
	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/core/archive/replay"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/internal/process/config"
)

// restoreOptions holds the flags of `muster backup restore`.
type restoreOptions struct {
	archive     archiveflags.Flags
	member      restoreflags.Flags
	memberFlags *pflag.FlagSet
	file        string
	at          moment.Moment
	// skipRevocations restores access as it was at the moment.
	skipRevocations bool
	// revocationsUntil is the time of the last revocation to repeat, or zero for all. After the
	// replay, it is a time that selects the same revocations again.
	revocationsUntil time.Time
}

func restoreCommand() *cobra.Command {
	o := &restoreOptions{memberFlags: pflag.NewFlagSet("", pflag.ContinueOnError)}
	cmd := &cobra.Command{
		Use:   "restore --from URL [--at TIME|REVISION] (--data-dir DIR | --snapshot FILE)",
		Short: "Restore a moment from an archive into a data directory or a snapshot file",
		Long: `Rebuild the cluster's state at a moment, and create a data directory for a member of a new cluster.
The command needs only the archive and its key. Without --at, it restores the newest state. It never
restores another moment than the one that you ask for: if a wrong clock has made a time uncertain, it
names the revisions to choose from. An archive that holds several clusters needs --timeline. If a
restored copy of the cluster wrote to the same archive, the newest state may be the copy's: a warning
then names the timelines to choose from.

The command repeats the archive's later revocations of identities and tokens, and names them. A client
whose key was replaced counts as revoked. Later changes to users, passwords, roles and host groups
are undone: the command names those that give access back, so that you can repeat them. It repeats no
removal of a member or expiry of a host.

The flags that describe the member are those of 'muster ctl snapshot restore'. For several members,
restore the same moment on each host, with the same --initial-cluster; the first restore prints the
flags that give the others the same data. A member of a cluster that uses enrollment needs an https
peer URL and 'muster ctl pki import', and then starts with its usual command.

With --snapshot, the command writes an ordinary snapshot file instead, which is not encrypted.
The file - means standard output.`,
		Example: `  muster backup restore --from /mnt/backup --identity backup.key --data-dir m1
  muster backup restore --from s3://backups/prod --identity backup.key \
    --at '2026-03-01 14:05' --snapshot before.db`,
		Args: cobra.NoArgs,
		RunE: interruptible(o.run),
	}
	f := cmd.Flags()
	o.archive.Add(f)
	o.member.Add(o.memberFlags)
	f.AddFlagSet(o.memberFlags)
	f.Lookup("data-dir").Usage = "data directory to create"
	f.String("at", "", "`moment` to restore: a revision, a time such as 14:05 or 2026-03-01T14:05:00Z, or an age such as 10m (default: the newest state)")
	f.StringVar(&o.file, "snapshot", "", "write a new snapshot `file` instead of a data directory")
	f.BoolVar(&o.skipRevocations, "skip-revocations", false,
		"do not repeat the revocations that followed the moment, so that the revoked identities have access again")
	f.String("revocations-until", "",
		"repeat only the revocations up to this `time`, which the restore of the first member prints (default: all)")
	help.Group(cmd, "What to restore", "from identity at timeline data-dir snapshot skip-revocations revocations-until")
	help.Group(cmd, "The new member", "name initial-* quota-backend-bytes bump-revision mark-compacted")
	help.Group(cmd, "S3", "s3-*")
	return cmd
}

func (o *restoreOptions) run(ctx context.Context, cmd *cobra.Command) (err error) {
	if o.at, err = parseMoment(cmd, "at"); err != nil {
		return err
	}
	if f := cmd.Flags().Lookup("revocations-until"); f.Changed {
		if o.skipRevocations {
			return config.Usage(errors.New("set either --skip-revocations or --revocations-until"))
		}
		if o.revocationsUntil, err = moment.ParseTime(f.Value.String(), time.Now()); err != nil {
			return config.Usage(fmt.Errorf("--revocations-until: %w", err))
		}
	}
	if (o.file == "") == (o.member.Member.DataDir == "") {
		return config.Usage(errors.New("set either --data-dir or --snapshot"))
	}
	if o.file == "" {
		return o.writeDataDir(ctx, cmd)
	}
	o.memberFlags.VisitAll(func(f *pflag.Flag) {
		if f.Changed {
			err = config.Usage(fmt.Errorf("--%s has no effect with --snapshot: give it to 'muster ctl snapshot restore'", f.Name))
		}
	})
	if err != nil {
		return err
	}
	return o.writeSnapshot(ctx, cmd)
}

// replay rebuilds the state, and prints the moment that it reached and the revocations that it
// repeated.
func (o *restoreOptions) replay(ctx context.Context, cmd *cobra.Command) (replay.Result, error) {
	v, err := o.archive.Open(ctx)
	if err != nil {
		return replay.Result{}, err
	}
	res, err := replay.Restore(ctx, v, o.at, replay.Options{Timeline: o.archive.Timeline, Progress: archiveflags.Progress(cmd.ErrOrStderr())})
	if err != nil {
		return res, err
	}
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "Reached revision %d at %s, with %s\nReplayed %s of timeline %s; %s\n",
		res.View.KV.Rev(), moment.Format(res.Time), phrase.Count(res.View.KV.Keys(), "key"),
		phrase.Count(res.Commands, "command"), res.Base.Timeline, describeChecks(res.Checks))
	if err != nil || o.skipRevocations {
		return res, err
	}
	later, err := replay.RepeatRevocations(ctx, v, res, o.revocationsUntil, archiveflags.Progress(cmd.ErrOrStderr()))
	if err != nil {
		return res, err
	}
	if o.revocationsUntil.IsZero() {
		o.revocationsUntil = res.Time
	}
	endsAdmin := false
	for _, r := range later.Repeated {
		format := "Repeated the revocation of %s from %s\n"
		if r.Replaced {
			format = "Revoked %s, whose key was replaced at %s\n"
		}
		termescape.Fprintf(cmd.OutOrStdout(), format, r.Subject(), moment.Format(r.Time))
		o.revocationsUntil = r.Time
		if id := res.View.Auth.Identity(r.User); id != nil && id.IsAdmin() {
			endsAdmin = true
		}
	}
	warnOfRegainedAccess(cmd.ErrOrStderr(), later.Regained)
	// The administrators that remain may be out of reach, like those of the other members.
	if endsAdmin {
		fmt.Fprintln(cmd.ErrOrStderr(), "Note: if no administrator has a working profile after these revocations, "+
			"start the restored member once with --new-admin-profile. With --join-enroll, it writes one by itself.")
	}
	res.View = later.View
	return res, nil
}

func warnOfRegainedAccess(w io.Writer, changes []string) {
	if len(changes) == 0 {
		return
	}
	fmt.Fprintln(w, "Warning: the restore undoes these later changes, and so gives access back. "+
		"Repeat those that you still want:")
	for _, change := range changes {
		termescape.Fprintf(w, "  - %.300s\n", change)
	}
}

func (o *restoreOptions) writeDataDir(ctx context.Context, cmd *cobra.Command) (err error) {
	target, err := o.member.Target()
	if err != nil {
		return config.Usage(err)
	}
	release, err := restore.Reserve(target.Config)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, release()) }()
	res, err := o.replay(ctx, cmd)
	if err != nil {
		return err
	}
	err = target.Restore(cmd.OutOrStdout(), cmd.ErrOrStderr(), func(cfg restore.Config, opts restore.Options) (int64, error) {
		opts.RevocationsRepeated = !o.skipRevocations
		return restore.State(ctx, cfg, res.View, opts)
	})
	// By the time that the next host restores, an age or the newest state means another moment, and
	// the archive may hold more revocations.
	if err == nil && len(target.Config.InitialCluster) > 1 {
		fmt.Fprintf(cmd.ErrOrStderr(), "Restore the other members %s, so that all have the same data.\n",
			o.describeSameState(res))
	}
	return err
}

// describeSameState says how to restore the state of res again. A revision cannot stand for a time,
// because it omits the changes of users and leases that followed it.
func (o *restoreOptions) describeSameState(res replay.Result) string {
	flags := "--timeline " + res.Base.Timeline
	if o.skipRevocations {
		flags += " --skip-revocations"
	} else if res.View.Auth.Trust() != nil {
		flags += " --revocations-until " + moment.Format(o.revocationsUntil)
	}
	at := moment.Format(res.Time)
	switch {
	case o.at.Revision != 0:
		at = strconv.FormatInt(o.at.Revision, 10)
	case res.WrongClock && o.at.IsZero():
		return fmt.Sprintf("with %s, while no runner adds to that timeline", flags)
	case res.WrongClock:
		at = moment.Format(o.at.Time)
	}
	return fmt.Sprintf("with --at %s %s", at, flags)
}

func (o *restoreOptions) writeSnapshot(ctx context.Context, cmd *cobra.Command) error {
	started := false
	write := func(w io.Writer) error {
		started = true
		res, err := o.replay(ctx, cmd)
		if err != nil {
			return err
		}
		plan, err := snapshot.Plan(res.View)
		if err == nil {
			_, err = plan.Write(w)
		}
		return err
	}
	if o.file == "-" {
		out := cmd.OutOrStdout()
		cmd.SetOut(cmd.ErrOrStderr())
		return write(out)
	}
	if _, err := os.Lstat(o.file); err == nil {
		return fmt.Errorf("%s already exists: name a new file", o.file)
	}
	// The replay runs inside Write, so that a path that cannot be written fails before the download.
	options := atomicfile.Options{Temp: filepath.Join(filepath.Dir(o.file), ".restore-"+rand.Text()), Mode: 0o600, Exclusive: true, BeforeRename: ctx.Err}
	err := atomicfile.Write(o.file, options, write)
	if failed, ok := errors.AsType[*os.PathError](err); ok && !started {
		return fmt.Errorf("cannot create %s: %w", o.file, failed.Err)
	} else if err != nil {
		return err
	}
	_, err = termescape.Fprintf(cmd.OutOrStdout(), "Snapshot saved at %s\n", o.file)
	return err
}
