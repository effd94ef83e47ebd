package ctl

import (
	"context"
	"sync"
	"time"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/inspect/doctor"
	"github.com/musterhq/muster/internal/termescape"
)

func memberCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "member",
		Short:   "The cluster's members",
		Example: `  muster ctl member list -w table`,
	}
	cmd.AddCommand(memberListCommand(g), memberAddCommand(g), memberRemoveCommand(g), memberUpdateCommand(g), memberPromoteCommand(g),
		memberReplaceCommand(g))
	return cmd
}

func memberListCommand(g *globals) *cobra.Command {
	var consistency string
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the members",
		Long:  `List the members: id, whether it has started, name, peer URLs, client URLs, whether it is a learner.`,
		Example: `  muster ctl member list
  muster ctl member list -w table

  # as this member knows it, when there is no quorum
  muster ctl member list --consistency s`,
		Args: noArgs(g),
		RunE: g.printing(membersResult{}, func(ctx context.Context, v *invocation, p Printer, _ []string) error {
			local, err := serializable(consistency)
			if err != nil {
				return err
			}
			conn, err := v.conn(ctx)
			if err != nil {
				return err
			}
			resp, err := call(ctx, v, pb.NewClusterClient(conn).MemberList, &pb.MemberListRequest{Linearizable: !local})
			if err != nil {
				return err
			}
			if err := p.Print(membersResult{resp}); err != nil {
				return err
			}
			v.warnOfTwoClusters(ctx)
			return nil
		}),
	}
	cmd.Flags().StringVar(&consistency, "consistency", "l", "l: as agreed by the quorum (linearizable); s: as this member knows it (serializable)")
	complete(cmd, "consistency", "l", "s")
	return cmd
}

// warnOfTwoClusters passes on what the members at the endpoints say of that: a list of members looks right in either cluster.
func (v *invocation) warnOfTwoClusters(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	found := make([][]string, len(v.g.endpoints))
	var asked sync.WaitGroup
	for i, e := range v.g.endpoints {
		asked.Go(func() {
			if st, err := v.status(ctx, v.client, e); err == nil {
				found[i] = doctor.TwoClusters(st)
			}
		})
	}
	asked.Wait()
	for i, texts := range found {
		for _, text := range texts {
			termescape.Fprintf(v.err, "Warning: there are two clusters, says the member at %s: %s\n", v.g.endpoints[i], text)
		}
	}
}
