package ctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/sdk"
)

func memberReplaceCommand(g *globals) *cobra.Command {
	var name, peerURLs string
	cmd := &cobra.Command{
		Use:   "replace <name|memberID> [--name=NAME] [--peer-urls=URL[,URL]]",
		Short: "Replace a failed member, or move a member to another host",
		Long: `Replace a failed member, or move a member to another host. The command adds the new member as a
learner, prints the settings to start it with, and promotes it once it has caught up. The old member
is removed first, unless it is still serving and the new one has different peer URLs; in that case
it is removed after the promotion. The new member must start with an empty data directory.

Members started with --join or --enroll-file do not need this command: one that starts with an empty
data directory replaces the dead member of the same name, at any address.`,
		Example: `  # m2 lost its disk: print its start settings, and wait until it votes
  muster ctl member replace m2

  # m2 moves to another host
  muster ctl member replace m2 --name=m4 --peer-urls=http://10.0.0.4:2380`,
		RunE: g.runPrinting(memberAdded{}, func(ctx context.Context, v *invocation, args []string) error {
			if len(args) != 1 {
				return badArgs("member replace needs one argument, the member's name or ID")
			}
			for u := range strings.SplitSeq(peerURLs, ",") {
				if err := server.CheckPeerURL(strings.TrimSpace(u)); peerURLs != "" && err != nil {
					return badArgs("--peer-urls: %v", err)
				}
			}
			ctx, stop := v.interruptible(ctx)
			defer stop()
			return v.replace(ctx, args[0], name, peerURLs)
		}),
	}
	cmd.Flags().StringVar(&name, "name", "", "name of the new member (default: the name of the old member)")
	cmd.Flags().StringVar(&peerURLs, "peer-urls", "", "comma-separated peer URLs of the new member (default: those of the old member)")
	return cmd
}

func (v *invocation) replace(ctx context.Context, which, name, peerURLs string) error {
	conn, err := v.conn(ctx)
	if err != nil {
		return err
	}
	cluster := pb.NewClusterClient(conn)
	old, err := v.findMember(ctx, cluster, which)
	if err != nil {
		return err
	}
	urls := old.GetPeerURLs()
	if peerURLs != "" {
		urls = strings.Split(peerURLs, ",")
	}
	name = cmp.Or(name, old.GetName())
	remaining := v.rootAccessAfterMember(ctx, old.GetID())
	enrolled, removed := remaining != "", false
	defer func() {
		if enrolled && removed {
			v.advise(remaining)
		}
	}()
	remove := func() error {
		return v.retryStep(ctx, "remove the old member", func() error {
			_, err := call(ctx, v, cluster.MemberRemove, &pb.MemberRemoveRequest{ID: old.GetID()})
			if isEtcdError(err, rpctypes.ErrGRPCMemberNotFound) {
				err = nil // an earlier attempt or the new member has removed it
			}
			removed = err == nil
			return err
		})
	}
	shares := slices.ContainsFunc(urls, func(u string) bool { return slices.Contains(old.GetPeerURLs(), u) })
	stays := !shares && v.isServing(ctx, old)
	if !stays {
		if err := remove(); err != nil {
			return err
		}
	}
	var added *pb.MemberAddResponse
	err = v.retryStep(ctx, "add the new member", func() (err error) {
		added, err = call(ctx, v, cluster.MemberAdd, &pb.MemberAddRequest{PeerURLs: urls, IsLearner: true})
		return err
	})
	if err != nil {
		return err
	}
	settings := memberAdded{added, name, strings.Join(urls, ",")}
	if err := v.print(settings); err != nil {
		return err
	}
	if enrolled {
		v.noteMemberEnrollment(settings)
		v.notef("It is promoted once it has caught up.\n")
	} else {
		fmt.Fprintf(v.err, "Start the new member with these settings and an empty data directory. It is promoted once it has caught up. "+
			"If this command exits before then, run 'member promote %x'.\n", added.GetMember().GetID())
	}
	id, err := v.promoteWhenReady(ctx, cluster, added.GetMember())
	if err == nil && stays {
		err = remove()
	}
	if err == nil {
		fmt.Fprintf(v.err, "Member %x is now a voting member and has replaced %x.\n", id, old.GetID())
	}
	return err
}

// promoteWhenReady promotes a learner once it has caught up, waits until it has started, and returns
// its ID. It follows the learner's peer URLs, because a member that starts with --join or with a
// token takes the learner's place under a new ID.
func (v *invocation) promoteWhenReady(ctx context.Context, cluster pb.ClusterClient, learner *pb.Member) (id uint64, err error) {
	const maxAbsences = 10 // the old ID is removed before the new one is added
	absences := 0
	err = v.retryStep(ctx, "promote the new member", func() error {
		list, err := call(ctx, v, cluster.MemberList, &pb.MemberListRequest{Linearizable: true})
		if err != nil {
			return err
		}
		i := slices.IndexFunc(list.GetMembers(), func(m *pb.Member) bool {
			return m.GetID() == learner.GetID() || slices.Equal(m.GetPeerURLs(), learner.GetPeerURLs())
		})
		if i < 0 {
			if absences++; absences > maxAbsences {
				return rpctypes.ErrGRPCMemberNotFound
			}
			return status.Error(codes.FailedPrecondition, "it is not in the member list")
		}
		m := list.GetMembers()[i]
		id, absences = m.GetID(), 0
		if m.GetIsLearner() {
			// A member that promotes itself makes this fail with FailedPrecondition, which is retried.
			if _, err = call(ctx, v, cluster.MemberPromote, &pb.MemberPromoteRequest{ID: id}); isEtcdError(err, rpctypes.ErrGRPCMemberNotFound) {
				return status.Error(codes.FailedPrecondition, "it is not in the member list")
			}
		}
		// A member can catch up with the log before it has published its name and client URLs.
		if err == nil && m.GetName() == "" {
			return status.Error(codes.FailedPrecondition, "it has not published its name to the cluster yet")
		}
		return err
	})
	return id, err
}

// findMember returns the member with the given name or, failing that, hexadecimal ID.
func (v *invocation) findMember(ctx context.Context, cluster pb.ClusterClient, which string) (*pb.Member, error) {
	list, err := call(ctx, v, cluster.MemberList, &pb.MemberListRequest{Linearizable: true})
	if err != nil {
		return nil, err
	}
	id, noID := strconv.ParseUint(which, 16, 64)
	for _, is := range []func(*pb.Member) bool{
		func(m *pb.Member) bool { return m.GetName() == which },
		func(m *pb.Member) bool { return noID == nil && m.GetID() == id },
	} {
		if i := slices.IndexFunc(list.GetMembers(), is); i >= 0 {
			return list.GetMembers()[i], nil
		}
	}
	return nil, &failure{code: exitError, text: fmt.Sprintf("no member has the name or ID %q", which), hint: "'member list' shows the members"}
}

// isServing reports whether m responds at one of its client URLs and has a leader.
func (v *invocation) isServing(ctx context.Context, m *pb.Member) bool {
	return slices.ContainsFunc(m.GetClientURLs(), func(u string) bool {
		st, err := v.status(ctx, v.client, u)
		return err == nil && st.GetLeader() != 0
	})
}

// retryStep calls the function try until it succeeds, it fails permanently, or ctx is done. It
// prints the reason for waiting whenever the reason changes.
func (v *invocation) retryStep(ctx context.Context, step string, try func() error) error {
	for lastReason := ""; ; {
		err := try()
		if err == nil || ctx.Err() != nil {
			return errors.Join(context.Cause(ctx), err)
		}
		code := status.Code(err)
		if e := (*sdk.Error)(nil); errors.As(err, &e) {
			code = e.Status.Code()
		}
		if !slices.Contains([]codes.Code{codes.FailedPrecondition, codes.Unavailable, codes.DeadlineExceeded}, code) {
			return err
		}
		if reason := message(err); reason != lastReason {
			lastReason = reason
			fmt.Fprintf(v.err, "Waiting to %s: %s\n", step, reason)
		}
		if !retry.Sleep(ctx, time.Second) {
			return context.Cause(ctx)
		}
	}
}
