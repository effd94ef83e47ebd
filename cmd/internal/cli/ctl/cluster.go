package ctl

import (
	"cmp"
	"context"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/recovery"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/files/vfs"
)

func clusterCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "cluster",
		Short: "Recover a cluster that has permanently lost its quorum",
		Example: `  sudo -u muster muster ctl cluster recover --data-dir /var/lib/muster/data \
    --dry-run`,
	}
	cmd.AddCommand(clusterRecoverCommand(g))
	return cmd
}

func clusterRecoverCommand(g *globals) *cobra.Command {
	var dir string
	var dry bool
	var mode recovery.Mode
	cmd := &cobra.Command{
		Use:   "recover --data-dir DIR",
		Short: "Turn a surviving member into a new single-member cluster",
		Long: `Turn a surviving member into a new single-member cluster, after a majority of the members is
permanently lost. Stop the member and run this command on its host, as root or as the user that owns
the data directory. The command reports which writes may be lost. If it is interrupted, run it again.

--dry-run only prints that report. Run it on every surviving member, and recover the one with the
highest term and, among those, the highest index.

All writes in the member's log are kept, even if they may not have been acknowledged. The revision
is advanced to a value derived from the clock, and earlier revisions are marked compacted, so that
watchers resynchronize and fencing tokens keep increasing. The previous state is saved as
before-recovery.db, and that of an earlier recovery is kept as before-recovery-N.db.

--rescue also accepts a damaged log, of which it keeps what precedes the damage, and a cluster's only
member. Copy the directory first, because the damaged files are deleted.`,
		Example: `  sudo -u muster muster ctl cluster recover --data-dir /var/lib/muster/data \
    --dry-run
  sudo -u muster muster ctl cluster recover --data-dir /var/lib/muster/data`,
		Args: noArgs(g),
		RunE: g.run(func(ctx context.Context, v *invocation, _ []string) error {
			if dir == "" {
				return badArgs("--data-dir is required: specify the stopped member's data directory, which is <name>.muster by default")
			}
			if dry {
				s, err := mode.Survey(vfs.OS(), dir)
				if err == nil {
					v.printSurvivor(&s)
				}
				if err == nil && mode.Rescue {
					v.notef("If no other member and no backup has newer data, copy the directory, " +
						"and repeat this command without --dry-run.\n")
				}
				return err
			}
			opts := restore.Options{AdvanceRevision: true, Advise: v.advise}
			s, revision, err := mode.Recover(ctx, vfs.OS(), dir, opts)
			if err != nil {
				return err
			}
			if err := keepOwner(dir); err != nil {
				v.notef("Warning: cannot give the new files to the member's user (%v). Do that with 'chown -R' before you start the member.\n", err)
			}
			v.printSurvivor(&s)
			others := cmp.Or(strings.Join(s.OthersNames(), " and "), "any other members")
			_, err = termescape.Fprintf(v.out, `
%[1]s is now a new single-member cluster, which begins at revision %[2]d or higher. Its previous state is in %[3]s.
Start it as usual. Move the data directories of %[4]s aside before they start again: with their old data
they would continue as the old cluster. With empty data directories they can join the new cluster.
`, s.Name, revision, filepath.Join(dir, datadir.BeforeRecovery), others)
			v.notef("%s\n", server.StartNote(dir))
			switch {
			case len(s.Others) == 0:
			case !keyring.Exists(keyring.Dir(dir)):
				v.notef("Note: unless they have --join, add each of them with " +
					"'muster ctl member add --learner' first, and promote it once it runs.\n")
			default:
				v.notef("Note: each of them needs a token from 'muster ctl token create --for member --name NAME'. On the member that created the cluster, the token replaces --init.\n")
			}
			return err
		}),
	}
	cmd.Flags().StringVar(&dir, "data-dir", "", "the stopped member's data directory")
	cmd.Flags().BoolVar(&dry, "dry-run", false, "report the member's state and the writes that may be lost, without changing anything")
	cmd.Flags().BoolVar(&mode.Rescue, "rescue", false, "use the readable data of a damaged or reverted member")
	cmd.Flags().StringVar(&mode.Name, "name", "", "with --rescue, the member's name, in case its whole log is lost")
	return cmd
}

func (v *invocation) printSurvivor(s *recovery.Survivor) {
	heard := s.LastHeard.UTC().Format(time.RFC3339)
	termescape.Fprintf(v.out, "Member %s has all log entries up to term %d, index %d (revision %d). Its last write was at %s.\n", s.Name, s.Term, s.Index, s.Revision, heard)
	if s.Damage != nil {
		termescape.Fprintf(v.out, "Its later entries, if any, are lost: %v.\n", s.Damage)
	}
	if others := strings.Join(s.OthersNames(), " and "); others != "" {
		termescape.Fprintf(v.out, "Any later writes that %s acknowledged without this member may be lost.\n", others)
	}
}
