package ctl

import (
	"context"
	"strings"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func downgradeCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "downgrade",
		Short: "Prepare a downgrade in etcd; Muster rejects it and does not need it",
		Long: `Prepare the cluster for a downgrade to an earlier version. etcd requires this step, but Muster does
not need it and rejects 'downgrade enable'.

To downgrade a Muster member, restart it with the earlier release. This works only while that
release supports the cluster's feature level, which rises as soon as all members are upgraded,
unless 'muster server --max-feature-level' holds it. After the level has risen, use the earlier
release to restore a backup from before the upgrade.`,
		Example: `  muster ctl downgrade validate 3.6`,
	}
	cmd.AddCommand(
		downgradeStep(g, pb.DowngradeRequest_VALIDATE, "validate 3.6", "Check whether the cluster can be downgraded to a version"),
		downgradeStep(g, pb.DowngradeRequest_ENABLE, "enable 3.6", "Start a downgrade in etcd; Muster rejects it"),
		downgradeStep(g, pb.DowngradeRequest_CANCEL, "cancel", "Cancel a downgrade"),
	)
	return cmd
}

func downgradeStep(g *globals, action pb.DowngradeRequest_DowngradeAction, example, short string) *cobra.Command {
	name, _, versioned := strings.Cut(example, " ")
	use, args := name, 0
	if versioned {
		use, args = name+" <TARGET_VERSION>", 1
	}
	cmd := &cobra.Command{Use: use, Short: short, Long: short + ".", Example: "  muster ctl downgrade " + example}
	cmd.RunE = g.run(func(ctx context.Context, v *invocation, given []string) error {
		if len(given) > args {
			return badArgs("too many arguments")
		}
		if len(given) < args {
			return badArgs("TARGET_VERSION not provided")
		}
		if err := checkFormat(v.g.format, downgradeResult{}); err != nil {
			return err
		}
		req := &pb.DowngradeRequest{Action: action}
		if args > 0 {
			req.Version = given[0]
		}
		resp, err := invoke(ctx, v, pb.NewMaintenanceClient, pb.MaintenanceClient.Downgrade, req)
		if err != nil {
			return err
		}
		return v.print(downgradeResult{name, resp})
	})
	return cmd
}

type downgradeResult struct {
	step string
	*pb.DowngradeResponse
}

func (r downgradeResult) simple(t *text) {
	t.printf("Downgrade %s success, cluster version %s\n", r.step, r.GetVersion())
}

func (r downgradeResult) fields(t *text) {
	t.header(r.GetHeader())
	t.printf("\"Version\" : %q\n", r.GetVersion())
}
