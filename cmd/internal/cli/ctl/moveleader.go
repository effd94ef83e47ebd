package ctl

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func moveLeaderCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "move-leader <memberID>",
		Short: "Transfer leadership to another member",
		Long:  `Transfer leadership to another voting member. --endpoints must include the current leader.`,
		Example: `  muster ctl --endpoints a:2379,b:2379,c:2379 endpoint status -w table
  muster ctl --endpoints a:2379,b:2379,c:2379 move-leader 8e9e05c52164694d`,
		RunE: g.runPrinting(leaderMoved{}, func(ctx context.Context, v *invocation, args []string) error {
			if len(args) != 1 {
				return badArgs("move-leader command needs 1 argument")
			}
			to, err := strconv.ParseUint(args[0], 16, 64)
			if err != nil {
				return wrapFailure(exitArgs, "", err)
			}
			client, endpoints, err := v.routes(ctx)
			if err != nil {
				return err
			}
			var failures []error
			for _, e := range endpoints {
				st, err := v.status(ctx, client, e)
				// Skip an endpoint that fails, because operators often run move-leader while a
				// member is down.
				if err != nil {
					fmt.Fprintf(v.err, "Failed to get the status of endpoint %s (%s)\n", e, message(err))
					failures = append(failures, err)
					continue
				}
				if st.GetLeader() != st.GetHeader().GetMemberId() {
					continue
				}
				conn, err := client.ConnTo(e)
				if err != nil {
					return err
				}
				if _, err := call(ctx, v, pb.NewMaintenanceClient(conn).MoveLeader, &pb.MoveLeaderRequest{TargetID: to}); err != nil {
					return err
				}
				return v.print(leaderMoved{st.GetLeader(), to})
			}
			if len(failures) == len(endpoints) {
				return errors.Join(failures...)
			}
			return &failure{
				code: exitArgs, text: fmt.Sprintf("no leader endpoint given at %v", endpoints), hint: "--endpoints must include the current leader; 'endpoint status --cluster' shows which member is the leader",
			}
		}),
	}
}
