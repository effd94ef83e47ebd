package ctl

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/cli/restoreflags"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/internal/files/vfs"
)

func snapshotRestoreCommand(g *globals) *cobra.Command {
	var (
		flags    restoreflags.Flags
		skipHash bool
	)
	cmd := &cobra.Command{
		Use:   "restore <filename> --data-dir DIR",
		Short: "Create a data directory for a new cluster from a snapshot file",
		Long: `Create a data directory for a member of a new cluster from a Muster or etcd snapshot. Run the
command once per member, with the same file and options except for --name,
--initial-advertise-peer-urls and --data-dir. Then start each member with the --name,
--initial-cluster and --initial-advertise-peer-urls that it was restored with. The defaults are
those of muster server: a single member at the default peer URL. A member of a cluster that uses
enrollment needs an https peer URL and 'muster ctl pki import', and then starts with its usual command.

Members restored from different data reject each other. If a restore is interrupted, the member does
not start; restore into the same directory again. The file name - means standard input, which is
stored beside the data directory during the restore.

By default, the new cluster starts at a higher revision, computed from the current time, and earlier
revisions are marked as compacted. Revisions and fencing tokens therefore keep increasing, even if the file
is restored twice. --bump-revision adds a fixed amount instead; 0 keeps the revision and the key history.`,
		Example: `  muster ctl snapshot restore backup.db --data-dir m1

  # three members: run this on each host, with its own name and peer URL
  muster ctl snapshot restore backup.db --data-dir m1 --name m1 \
    --initial-advertise-peer-urls http://a:2380 \
    --initial-cluster m1=http://a:2380,m2=http://b:2380,m3=http://c:2380`,
		RunE: g.runWithArgs(1, "snapshot restore requires exactly one argument", func(ctx context.Context, v *invocation, args []string) error {
			if flags.Member.DataDir == "" && strings.HasPrefix(v.cmd.Root().Name(), "etcd") {
				// Use the same default data directory as a member whose binary is named etcd.
				flags.Member.DataDir = flags.Member.Name + ".etcd"
			}
			target, err := flags.Target()
			if err != nil {
				return wrapFailure(exitArgs, "", err)
			}
			file := args[0]
			if file == "-" {
				if file, err = spool(v.in, filepath.Dir(target.Config.Dir)); err != nil {
					return fmt.Errorf("cannot store the snapshot from standard input: %w", err)
				}
				defer os.Remove(file) //nolint:errcheck // the restore does not depend on it
			}
			return target.Restore(v.out, v.err, func(cfg restore.Config, opts restore.Options) (int64, error) {
				opts.SkipHashCheck = skipHash
				if hadV2Store(file) {
					v.advise("Note: an etcd snapshot holds no v2 keys. " +
						"'muster import' brings those of a data directory.\n")
				}
				return restore.Snapshot(ctx, cfg, file, opts)
			})
		}),
	}
	flags.Add(cmd.Flags())
	cmd.Flags().BoolVar(&skipHash, "skip-hash-check", false, "accept a file whose checksum is wrong or missing, such as one copied from a data directory")
	return cmd
}

// hadV2Store reports whether a snapshot is from an etcd that could serve the v2 API. Muster's
// snapshots have no cluster version.
func hadV2Store(file string) bool {
	src, err := snapshot.Open(vfs.OS(), file, true)
	if err != nil {
		return false // the restore reports it
	}
	defer src.Close() //nolint:errcheck // it was only read
	version, found, _ := src.Get("cluster", "clusterVersion")
	return found && string(version) < "3.6"
}

// spool copies r to a new file in dir, because a snapshot is not read in order.
func spool(r io.Reader, dir string) (file string, _ error) {
	f, err := os.CreateTemp(dir, ".snapshot-")
	if err != nil {
		return "", err
	}
	_, err = io.Copy(f, r)
	if err = errors.Join(err, f.Close()); err != nil {
		return "", errors.Join(err, os.Remove(f.Name()))
	}
	return f.Name(), nil
}

// advise prints what the operator must check after a restore.
func (v *invocation) advise(text string) { fmt.Fprint(v.err, text) }
