package ctl

import (
	"context"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/recovery"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/termescape"
	"github.com/musterhq/muster/internal/vfs"
)

func clusterCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "cluster",
		Short:   "Begin anew with what is left of a cluster",
		Example: `  muster ctl cluster recover --data-dir /var/lib/muster --dry-run`,
	}
	cmd.AddCommand(clusterRecoverCommand(g))
	return cmd
}

func clusterRecoverCommand(g *globals) *cobra.Command {
	var dir string
	var dry bool
	cmd := &cobra.Command{
		Use:   "recover --data-dir DIR",
		Short: "Make the last member that is left a new cluster of its own",
		Long: `Make the last member that is left a new cluster of its own, for when a majority is lost for good. Run it where the member's data
directory is, with the member stopped. It says what may be lost. --dry-run only says that: run it on all members that are left, and
recover the one with the highest term and, among those, the highest index.

Writes in the member's log count also where nobody is left to tell whether they were acknowledged. The revision is raised according to the clock and the history before
marked compacted, so that watchers start over and fencing tokens go on rising. What was there before is kept as before-recovery.db.`,
		Example: `  muster ctl cluster recover --data-dir /var/lib/muster --dry-run
  muster ctl cluster recover --data-dir /var/lib/muster`,
		Args: noArgs(g),
		RunE: g.run(func(ctx context.Context, v *invocation, _ []string) error {
			if dir == "" {
				return badArgs("--data-dir is needed: what it is for the server, or <name>.muster without it there")
			}
			if dry {
				s, err := recovery.Survey(ctx, vfs.OS(), dir)
				if err == nil {
					v.tellSurvivor(&s)
				}
				return err
			}
			s, revision, err := recovery.Recover(ctx, vfs.OS(), dir, restore.Options{AdvanceRevision: true})
			if err != nil {
				return err
			}
			v.tellSurvivor(&s)
			others := strings.Join(s.OthersNames(), " and ")
			_, err = termescape.Fprintf(v.out, `
%[1]s is a new cluster of its own now, which begins at revision %[2]d or higher. What it had before is in %[3]s.
Start it as ever. Delete the data directories of %[4]s before they start again: with their old data
they would go on as the old cluster. Then they join.
`, s.Name, revision, filepath.Join(dir, datadir.BeforeRecovery), others)
			return err
		}),
	}
	cmd.Flags().StringVar(&dir, "data-dir", "", "the stopped member's data directory")
	cmd.Flags().BoolVar(&dry, "dry-run", false, "only say what the member has, and what may be lost")
	return cmd
}

func (v *invocation) tellSurvivor(s *recovery.Survivor) {
	heard := s.LastHeard.UTC().Format(time.RFC3339)
	termescape.Fprintf(v.out, "%s has all up to term %d, index %d (revision %d), written at %s.\n", s.Name, s.Term, s.Index, s.Revision, heard)
	termescape.Fprintf(v.out, "May be lost: what %s acknowledged after that without it.\n", strings.Join(s.OthersNames(), " and "))
}
