package ctl

import (
	"cmp"
	"context"
	"time"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/diagnosis/doctor"
)

func memberCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "member",
		Short:   "Manage the cluster's members",
		Example: `  muster ctl member list -w table`,
	}
	cmd.AddCommand(memberListCommand(g), memberAddCommand(g), memberRemoveCommand(g), memberUpdateCommand(g), memberPromoteCommand(g),
		memberReplaceCommand(g), memberReleasesCommand(g))
	return cmd
}

func memberListCommand(g *globals) *cobra.Command {
	var consistency string
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the members",
		Long:  `List the members: ID, status (started or unstarted), name, peer URLs, client URLs and learner status.`,
		Example: `  muster ctl member list
  muster ctl member list -w table

  # read one member's view when there is no quorum
  muster ctl member list --consistency s`,
		Args: noArgs(g),
		RunE: g.runPrinting(membersResult{}, func(ctx context.Context, v *invocation, _ []string) error {
			local, err := isSerializable(consistency)
			if err != nil {
				return err
			}
			var resp *pb.MemberListResponse
			if local {
				_, resp, err = v.localMembers(ctx)
			} else {
				resp, err = invoke(ctx, v, pb.NewClusterClient, pb.ClusterClient.MemberList, &pb.MemberListRequest{Linearizable: true})
			}
			if err != nil {
				return err
			}
			if err := v.print(membersResult{resp}); err != nil {
				return err
			}
			v.warnOfTwoClusters(ctx)
			return nil
		}),
	}
	cmd.Flags().StringVar(&consistency, "consistency", "l", "read consistency: l (linearizable, needs a quorum) or s (serializable, may be stale)")
	complete(cmd, "consistency", "l", "s")
	return cmd
}

// warnOfTwoClusters prints a warning for each endpoint that reports the existence of a second
// cluster. The member list alone would not reveal that problem.
func (v *invocation) warnOfTwoClusters(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	found := make([][]string, len(v.g.endpoints))
	inParallel(v.g.endpoints, func(i int, e string) {
		if st, err := v.status(ctx, cmp.Or(v.direct, v.client), e); err == nil {
			found[i] = doctor.TwoClusters(st)
		}
	})
	for i, texts := range found {
		for _, text := range texts {
			termescape.Fprintf(v.err, "Warning: the member at %s reports that there are two clusters: %s\n", v.g.endpoints[i], text)
		}
	}
}
