package ctl

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/internal/files/vfs"
)

// AsEtcdutl reports whether the program was started under the name etcdutl.
func AsEtcdutl(argv0 string) bool {
	return strings.TrimSuffix(filepath.Base(argv0), ".exe") == "etcdutl"
}

// Etcdutl returns a replacement for etcdutl: the commands that work on files and need no cluster.
func Etcdutl() *cobra.Command {
	g := &globals{}
	root := &cobra.Command{
		Use:           "etcdutl",
		Short:         "Inspect and restore snapshot files",
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	g.register(root)
	snapshot := &cobra.Command{Use: "snapshot", Short: "Inspect and restore snapshot files"}
	snapshot.AddCommand(snapshotStatusCommand(g), snapshotRestoreCommand(g))
	root.AddCommand(snapshot, hashKVCommand(g), offlineDefragCommand(g), migrateCommand(g), versionCommand(g), completionCommand(g), optionsCommand(g))
	configureTree(root, g, "etcdutl")
	return root
}

func offlineDefragCommand(g *globals) *cobra.Command {
	var dir string
	cmd := &cobra.Command{
		Use:   "defrag --data-dir DIR",
		Short: "Do nothing (for compatibility with etcd; Muster needs no defragmentation)",
		Args:  noArgs(g),
		RunE: g.run(func(_ context.Context, v *invocation, _ []string) error {
			_, err := fmt.Fprintf(v.out, "There is nothing to do in %q: Muster's data files never need defragmentation\n", dir)
			return err
		}),
	}
	cmd.Flags().StringVar(&dir, "data-dir", "", "data directory of a stopped member")
	return cmd
}

func hashKVCommand(g *globals) *cobra.Command {
	var rev int64
	cmd := &cobra.Command{
		Use:   "hashkv <filename>",
		Short: "Show the hash of the key history in a snapshot file",
		Long: `Show the hash of the key history in a snapshot file or an etcd database file. It equals the hash
that 'endpoint hashkv' shows for a member with the same data.`,
		Example: `  etcdutl hashkv backup.db --rev 1000`,
		RunE: g.runForResult(fileHash{}, func(_ context.Context, _ *invocation, args []string) (result, error) {
			if len(args) != 1 {
				return nil, badArgs("hashkv requires exactly one argument")
			}
			var h fileHash
			var err error
			if h.Hash, h.CompactRevision, h.HashRevision, err = snapshot.HashKV(vfs.OS(), args[0], rev); err != nil {
				return nil, err
			}
			return h, nil
		}),
	}
	cmd.Flags().Int64Var(&rev, "rev", 0, "last revision to hash (0: the latest)")
	return cmd
}

type fileHash struct {
	Hash            uint32 `json:"hash"`
	HashRevision    int64  `json:"hashRevision"`
	CompactRevision int64  `json:"compactRevision"`
}

func (r fileHash) simple(t *text) { t.rows(r) }
func (r fileHash) fields(t *text) {
	t.printf("\"Hash\" : %d\n\"Hash revision\" : %d\n\"Compact revision\" : %d\n", r.Hash, r.HashRevision, r.CompactRevision)
}

func (r fileHash) table() (header []string, rows [][]string) {
	return []string{"hash", "hash revision", "compact revision"}, [][]string{{fmt.Sprint(r.Hash), fmt.Sprint(r.HashRevision), fmt.Sprint(r.CompactRevision)}}
}

// migrateCommand returns a stub for "etcdutl migrate" that explains the alternative.
func migrateCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "migrate --data-dir DIR --target-version X.Y",
		Short: "Not supported; use a snapshot to move data between releases",
		Args:  noArgs(g),
		RunE: g.run(func(context.Context, *invocation, []string) error {
			return errors.New("migrate is not supported: save a snapshot ('etcdctl snapshot save') and restore it with the target release")
		}),
	}
	cmd.Flags().String("data-dir", "", "not supported")
	cmd.Flags().String("target-version", "", "not supported")
	cmd.Flags().Bool("force", false, "not supported")
	return cmd
}
