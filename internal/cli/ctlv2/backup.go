package ctlv2

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/vfs"
)

func backupCommand() *cobra.Command {
	var from, to, fromLog, toLog string
	cmd := &cobra.Command{
		Use:   "backup --data-dir DIR --backup-dir DIR",
		Short: "Make a new cluster's data directory from that of a member",
		Long: `Make a new cluster's data directory from that of a member, which may be running. 'muster server --data-dir' starts it as a cluster
of one, which others may join. From another host there is 'snapshot save', without --api 2.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			err := errors.New("--data-dir and --backup-dir are needed")
			if fromLog != "" || toLog != "" {
				err = errors.New("--wal-dir and --backup-wal-dir are not supported: the data directory knows where its log is; leave them out")
			} else if from != "" && to != "" {
				err = backup(cmd.Context(), from, to)
			}
			if err != nil {
				return report(cmd, refused(exitError, err))
			}
			return nil
		},
	}
	f := cmd.Flags()
	f.StringVar(&from, "data-dir", "", "the member's data directory")
	f.StringVar(&to, "backup-dir", "", "the directory to make")
	f.StringVar(&fromLog, "wal-dir", "", "not supported")
	f.StringVar(&toLog, "backup-wal-dir", "", "not supported")
	f.Bool("with-v3", true, "changes nothing: the keys of both versions are the same")
	return cmd
}

// backup goes by way of a snapshot, which is how any cluster begins with another one's data.
func backup(ctx context.Context, from, to string) (err error) {
	beside := filepath.Dir(filepath.Clean(to))
	if err := vfs.EnsureDir(vfs.OS(), beside); err != nil {
		return err
	}
	state, err := node.StoppedState(ctx, vfs.OS(), from)
	if errors.Is(err, vfs.ErrLocked) {
		state, err = runningState(ctx, from, beside)
	}
	if err != nil {
		return err
	}
	file, err := os.CreateTemp(beside, "backup-*.db")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.Remove(file.Name())) }()
	if err := errors.Join(snapshot.Write(file, state), file.Close()); err != nil {
		return fmt.Errorf("write the state of %s: %w", from, err)
	}
	cfg := server.Default()
	cfg.DataDir = to
	founding, err := cfg.Founding()
	if err != nil {
		return err
	}
	_, err = restore.Snapshot(ctx, founding, file.Name(), restore.Options{})
	return err
}
