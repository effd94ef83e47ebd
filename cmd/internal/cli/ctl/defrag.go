package ctl

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/sdk"
)

// defragCommand returns the defrag command, which exists so that cron jobs written for etcd keep
// succeeding.
func defragCommand(g *globals) *cobra.Command {
	var cluster bool
	cmd := &cobra.Command{
		Use:   "defrag",
		Short: "Do nothing (for compatibility with etcd; Muster needs no defragmentation)",
		Long: `Send a defragment request to each endpoint. The command exists for compatibility with etcd. A Muster
member has nothing to do, because its state is in memory and checkpoints contain no free space.`,
		Example: `  muster ctl defrag --cluster`,
		Args:    noArgs(g),
		RunE: g.run(func(ctx context.Context, v *invocation, _ []string) error {
			client, endpoints, err := v.targets(ctx, cluster)
			if err != nil {
				return err
			}
			var failures []error
			for _, e := range endpoints {
				start := time.Now()
				if err := v.defragment(ctx, client, e); err != nil {
					fmt.Fprintf(v.err, "Failed to defragment etcd member[%s]. took %s. (%s)\n", e, time.Since(start), message(err))
					failures = append(failures, err)
					continue
				}
				fmt.Fprintf(v.out, "Finished defragmenting etcd member[%s]. took %s: there was nothing to do\n", e, time.Since(start))
			}
			if len(failures) > 0 {
				return reported{errors.Join(failures...), exitError}
			}
			return nil
		}),
	}
	cmd.Flags().BoolVar(&cluster, "cluster", false, "use all endpoints from the cluster's member list")
	return cmd
}

func (v *invocation) defragment(ctx context.Context, client *sdk.Client, endpoint string) error {
	conn, err := client.ConnTo(endpoint)
	if err != nil {
		return err
	}
	_, err = call(ctx, v, pb.NewMaintenanceClient(conn).Defragment, &pb.DefragmentRequest{})
	return err
}
