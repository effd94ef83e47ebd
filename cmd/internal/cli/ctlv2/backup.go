package ctlv2

import (
	"context"
	"errors"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/files/vfs"
)

func backupCommand() *cobra.Command {
	var from, to, fromLog, toLog string
	cmd := &cobra.Command{
		Use:   "backup --data-dir DIR --backup-dir DIR",
		Short: "Copy a member's data into a data directory for a new cluster",
		Long: `Copy a member's data into a data directory for a new cluster. The member may be running. 'muster
server --data-dir' starts the copy as a single-member cluster, which other members can join. To back
up from another host, use 'snapshot save' without --api 2.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			err := errors.New("--data-dir and --backup-dir are required")
			if fromLog != "" || toLog != "" {
				err = errors.New("--wal-dir and --backup-wal-dir are not supported: the write-ahead log is located automatically from the data directory; omit these flags")
			} else if from != "" && to != "" {
				err = backup(cmd.Context(), from, to)
			}
			if err != nil {
				return report(cmd, prefixedError(exitError, err))
			}
			return nil
		},
	}
	f := cmd.Flags()
	f.StringVar(&from, "data-dir", "", "the member's data directory")
	f.StringVar(&to, "backup-dir", "", "directory to create")
	f.StringVar(&fromLog, "wal-dir", "", "not supported")
	f.StringVar(&toLog, "backup-wal-dir", "", "not supported")
	f.Bool("with-v3", true, "ignored, because API versions 2 and 3 share the same keys")
	return cmd
}

// backup restores the state in the source data directory into the destination directory.
func backup(ctx context.Context, from, to string) error {
	parent := filepath.Dir(filepath.Clean(to))
	if err := vfs.EnsureDir(vfs.OS(), parent); err != nil {
		return err
	}
	state, err := node.StoppedState(vfs.OS(), from)
	if errors.Is(err, vfs.ErrLocked) {
		state, err = runningState(ctx, from, parent)
	}
	if err != nil {
		return err
	}
	cfg := server.Default()
	cfg.DataDir = to
	nodeCfg, err := cfg.Founding()
	if err != nil {
		return err
	}
	_, err = restore.State(ctx, nodeCfg, state, restore.Options{})
	return err
}
