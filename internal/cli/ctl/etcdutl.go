package ctl

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/internal/vfs"
)

// AsEtcdutl tells whether the program was started under etcdutl's name, to stand in for it.
func AsEtcdutl(argv0 string) bool {
	return strings.TrimSuffix(filepath.Base(argv0), ".exe") == "etcdutl"
}

// Etcdutl is what of this package works on files and needs no cluster, as etcd's program of that name.
func Etcdutl() *cobra.Command {
	g := &globals{}
	root := &cobra.Command{
		Use:           "etcdutl",
		Short:         "Look at a snapshot file, begin a cluster with it",
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	g.register(root)
	snapshot := &cobra.Command{Use: "snapshot", Short: "Look at a snapshot file, begin a cluster with it"}
	snapshot.AddCommand(snapshotStatusCommand(g), snapshotRestoreCommand(g))
	root.AddCommand(snapshot, hashKVCommand(g), offlineDefragCommand(g), migrateCommand(g), versionCommand(g), completionCommand(g), optionsCommand(g))
	finish(root, g, "etcdutl")
	return root
}

func offlineDefragCommand(g *globals) *cobra.Command {
	var dir string
	cmd := &cobra.Command{
		Use:   "defrag --data-dir DIR",
		Short: "Nothing to do: a data directory is never fragmented",
		Args:  noArgs(g),
		RunE: g.run(func(_ context.Context, v *invocation, _ []string) error {
			_, err := fmt.Fprintf(v.out, "There is nothing to do in %q: each checkpoint is written packed\n", dir)
			return err
		}),
	}
	cmd.Flags().StringVar(&dir, "data-dir", "", "the directory of a member that is stopped")
	return cmd
}

func hashKVCommand(g *globals) *cobra.Command {
	var rev int64
	cmd := &cobra.Command{
		Use:   "hashkv <filename>",
		Short: "Show the hash of the history in a snapshot file",
		Long: `Show the hash of the history in a snapshot file, or in the database of etcd's data directory: what 'endpoint hashkv' shows of
members that hold the same.`,
		Example: `  etcdutl hashkv backup.db --rev 1000`,
		RunE: g.printing(fileHash{}, func(_ context.Context, _ *invocation, p Printer, args []string) error {
			if len(args) != 1 {
				return badArgs("hashkv requires exactly one argument")
			}
			var h fileHash
			var err error
			if h.Hash, h.CompactRevision, h.HashRevision, err = snapshot.HashKV(vfs.OS(), args[0], rev); err != nil {
				return err
			}
			return p.Print(h)
		}),
	}
	cmd.Flags().Int64Var(&rev, "rev", 0, "newest revision to hash (0: the newest there is)")
	return cmd
}

// fileHash is the hash of the history in a file.
type fileHash struct {
	Hash            uint32 `json:"hash"`
	HashRevision    int64  `json:"hashRevision"`
	CompactRevision int64  `json:"compactRevision"`
}

func (r fileHash) simple(t *text) { t.rows(r) }
func (r fileHash) fields(t *text) {
	t.printf("\"Hash\" : %d\n\"Hash revision\" : %d\n\"Compact revision\" : %d\n", r.Hash, r.HashRevision, r.CompactRevision)
}
func (r fileHash) json(bool) any { return r }

func (r fileHash) table() (header []string, rows [][]string) {
	return []string{"hash", "hash revision", "compact revision"}, [][]string{{fmt.Sprint(r.Hash), fmt.Sprint(r.HashRevision), fmt.Sprint(r.CompactRevision)}}
}

// migrateCommand refuses by name what would change the storage version of etcd's data directory.
func migrateCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "migrate --data-dir DIR --target-version X.Y",
		Short: "Not supported: a snapshot takes the data to any release",
		Args:  noArgs(g),
		RunE: g.run(func(context.Context, *invocation, []string) error {
			return errors.New("migrate is not supported: save a snapshot ('etcdctl snapshot save') and restore it with the release that is to have the data")
		}),
	}
	cmd.Flags().String("data-dir", "", "not supported")
	cmd.Flags().String("target-version", "", "not supported")
	cmd.Flags().Bool("force", false, "not supported")
	return cmd
}
