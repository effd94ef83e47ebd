package ctl

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/base/termescape"
)

// memberID parses the single argument of a member command.
func memberID(args []string) (uint64, error) {
	if len(args) != 1 {
		return 0, badArgs("member ID is not provided")
	}
	id, err := strconv.ParseUint(args[0], 16, 64)
	if err != nil {
		return 0, &failure{
			code: exitArgs, text: fmt.Sprintf("bad member ID arg (%s), expecting ID in Hex", err), hint: "'member list' shows the member IDs", cause: err,
		}
	}
	return id, nil
}

func memberAddCommand(g *globals) *cobra.Command {
	var peerURLs string
	var learner bool
	cmd := &cobra.Command{
		Use:   "add <memberName> --peer-urls=URL[,URL]",
		Short: "Add a member",
		Long: `Add a member and print the settings to start it with. Until it starts, it counts as a failed member,
so add one member at a time. A learner replicates the data but does not vote until "member promote".

The command refuses to add a voter that the cluster would need for a quorum, such as a second member,
and prints the steps with --join or --learner. Under the name etcdctl it adds a second voter as etcd
does, and writes stop until that has started.

A member that enrolls with a token ('token create --for member') adds itself and does not need this
command.`,
		Example: `  muster ctl member add m4 --peer-urls=http://10.0.0.4:2380
  muster server --name m4 --data-dir m4 --initial-cluster-state existing \
    --initial-cluster m1=…,m4=http://10.0.0.4:2380 …

  # replicate the data first, then promote
  muster ctl member add m4 --peer-urls=http://10.0.0.4:2380 --learner
  muster ctl member promote 8e9e05c52164694d`,
		RunE: g.runForResult(memberAdded{}, func(ctx context.Context, v *invocation, args []string) (result, error) {
			switch {
			case len(args) == 0:
				return nil, badArgs("member name not provided")
			case len(args) > 1:
				var text strings.Builder
				text.WriteString("too many arguments")
				for _, s := range args {
					if strings.HasPrefix(strings.ToLower(s), "http") {
						text.WriteString(", did you mean --peer-urls=" + s)
					}
				}
				return nil, &failure{code: exitArgs, text: text.String(), hint: advisePeerURLs(v, args)}
			case peerURLs == "":
				return nil, badArgs("member peer urls not provided")
			}
			conn, err := v.conn(ctx)
			if err != nil {
				return nil, err
			}
			enrolled := v.issuesCertificates(ctx) // an unstarted voter may cost the quorum, so ask first
			if !learner && v.cmd.Root().Name() != "etcdctl" {
				if err := v.checkQuorumWithout(ctx, args[0], peerURLs, enrolled); err != nil {
					return nil, err
				}
			}
			resp, err := call(ctx, v, pb.NewClusterClient(conn).MemberAdd, &pb.MemberAddRequest{PeerURLs: strings.Split(peerURLs, ","), IsLearner: learner})
			if err != nil {
				return nil, addPeerURLHint(err, peerURLs)
			}
			added := memberAdded{resp, args[0], peerURLs}
			v.noteMemberAdded(added, enrolled)
			return added, nil
		}),
	}
	cmd.Flags().StringVar(&peerURLs, "peer-urls", "", "comma-separated URLs at which the other members reach this member")
	cmd.Flags().BoolVar(&learner, "learner", false, "add the member as a non-voting learner")
	return cmd
}

func memberRemoveCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "remove <memberID>",
		Short: "Remove a member permanently",
		Long: `Remove a member permanently. The member shuts down, and its data directory can no longer be used. To
reuse the host, move that directory aside and add the member again.

If the member has an administrator of its own, client:admin-on-NAME, that is revoked too, with the tokens
that it created for root, members, backups or one client. The command lists them, and those that stay.`,
		Example: `  muster ctl member remove 8e9e05c52164694d`,
		RunE: g.run(func(ctx context.Context, v *invocation, args []string) error {
			var remaining string
			var tokens memberTokens
			err := v.changeMember(ctx, args, "removed from", func(ctx context.Context, c pb.ClusterClient, id uint64) (changedMembers, error) {
				remaining = v.rootAccessAfterMember(ctx, id) // the endpoint may be the member to remove, so ask first
				tokens = v.tokensOfMemberID(ctx, c, id)
				return call(ctx, v, c.MemberRemove, &pb.MemberRemoveRequest{ID: id})
			})
			if err == nil {
				v.reportMemberTokens(tokens)
				v.advise(remaining)
			}
			return err
		}),
	}
}

func memberPromoteCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "promote <memberID>",
		Short: "Promote a learner to a voting member",
		Long: `Promote a learner to a voting member. The learner must have caught up and be connected to the
leader.`,
		Example: `  muster ctl member promote 8e9e05c52164694d`,
		RunE: g.run(func(ctx context.Context, v *invocation, args []string) error {
			return v.changeMember(ctx, args, "promoted in", func(ctx context.Context, c pb.ClusterClient, id uint64) (changedMembers, error) {
				return call(ctx, v, c.MemberPromote, &pb.MemberPromoteRequest{ID: id})
			})
		}),
	}
}

func memberUpdateCommand(g *globals) *cobra.Command {
	var peerURLs string
	cmd := &cobra.Command{
		Use:   "update <memberID> --peer-urls=URL[,URL]",
		Short: "Change a member's peer URLs",
		Long: `Change a member's peer URLs. Do this before moving the member, which must be reachable at either the
old or the new URLs.`,
		Example: `  muster ctl member update 8e9e05c52164694d --peer-urls=http://10.0.0.9:2380`,
		RunE: g.run(func(ctx context.Context, v *invocation, args []string) error {
			if _, err := memberID(args); err != nil {
				if hint := advisePeerURLs(v, args); hint != "" {
					return &failure{code: exitArgs, text: err.Error(), hint: hint}
				}
				return err
			}
			if peerURLs == "" {
				return badArgs("member peer urls not provided")
			}
			return v.changeMember(ctx, args, "updated in", func(ctx context.Context, c pb.ClusterClient, id uint64) (changedMembers, error) {
				resp, err := call(ctx, v, c.MemberUpdate, &pb.MemberUpdateRequest{ID: id, PeerURLs: strings.Split(peerURLs, ",")})
				return resp, addPeerURLHint(err, peerURLs)
			})
		}),
	}
	cmd.Flags().StringVar(&peerURLs, "peer-urls", "", "comma-separated URLs at which the other members reach this member")
	return cmd
}

// addPeerURLHint adds a hint to an error that rejects --peer-urls. The hint says which URL is
// invalid and why.
func addPeerURLHint(err error, peerURLs string) error {
	if err == nil || !strings.Contains(message(err), "member URLs are invalid") {
		return err
	}
	hint := "each URL in --peer-urls must have the form http://host:port, without a path"
	for u := range strings.SplitSeq(peerURLs, ",") {
		if wrong := server.CheckPeerURL(strings.TrimSpace(u)); wrong != nil {
			hint = "--peer-urls: " + wrong.Error()
			break
		}
	}
	return &failure{code: exitError, text: message(err), hint: hint, cause: err}
}

// changeMember reads a member ID from args, passes it to the callback named change, and prints the
// result.
func (v *invocation) changeMember(
	ctx context.Context, args []string, done string, change func(context.Context, pb.ClusterClient, uint64) (changedMembers, error),
) error {
	id, err := memberID(args)
	if err != nil {
		return err
	}
	if err := checkFormat(v.g.format, memberChanged{}); err != nil {
		return err
	}
	conn, err := v.conn(ctx)
	if err != nil {
		return err
	}
	resp, err := change(ctx, pb.NewClusterClient(conn), id)
	if err != nil {
		return err
	}
	return v.print(memberChanged{resp, id, done})
}

// advisePeerURLs returns the advice for peer URLs given as a second argument, as in etcdctl's v2
// commands. For other arguments it returns "".
func advisePeerURLs(v *invocation, args []string) string {
	if len(args) != 2 || !strings.Contains(args[1], "://") {
		return ""
	}
	return "try " + termescape.Command("%s %s --peer-urls=%s",
		v.cmd.CommandPath(), termescape.ShellWord(args[0]), termescape.ShellWord(args[1]))
}
