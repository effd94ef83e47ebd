package ctl

import (
	"context"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func compactionCommand(g *globals) *cobra.Command {
	var physical bool
	cmd := &cobra.Command{
		Use:   "compaction REVISION",
		Short: "Discard the key history before a revision",
		Long: `Discard the key history before a revision. Older versions of keys can no longer be read or watched.
Current values are kept.`,
		Example: `  # show the current revision, then discard the history before it
  muster ctl endpoint status -w fields
  muster ctl compaction 4711`,
		RunE: g.runWithArgs(1, "compaction command needs 1 argument", func(ctx context.Context, v *invocation, args []string) error {
			rev, err := strconv.ParseInt(args[0], 10, 64)
			if err != nil {
				return &failure{code: exitError, text: err.Error(), hint: "REVISION must be a number; 'endpoint status -w fields' shows the current revision"}
			}
			if _, err := invoke(ctx, v, pb.NewKVClient, pb.KVClient.Compact, &pb.CompactionRequest{Revision: rev, Physical: physical}); err != nil {
				return err
			}
			_, err = fmt.Fprintln(v.out, "compacted revision", rev)
			return err
		}),
	}
	cmd.Flags().BoolVar(&physical, "physical", false, "wait until the old revisions have been physically removed")
	return cmd
}
