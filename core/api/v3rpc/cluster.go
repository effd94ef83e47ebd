package v3rpc

import (
	"context"
	"net/url"
	"strconv"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node"
)

// clusterServer implements etcd's Cluster service. Any member accepts a membership change, and the
// leader validates it. As in etcd, response headers carry no revision.
type clusterServer struct {
	pb.UnimplementedClusterServer
	*member
}

func (c *clusterServer) MemberList(ctx context.Context, r *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	if r.Linearizable {
		if err := c.node.ReadBarrier(ctx); err != nil {
			return nil, toStatus(err)
		}
	}
	return &pb.MemberListResponse{Header: c.memberHeader(), Members: membersOf(c.node.View().Members)}, nil
}

func (c *clusterServer) MemberAdd(ctx context.Context, r *pb.MemberAddRequest) (*pb.MemberAddResponse, error) {
	if err := c.checkSize(proto.Size(r)); err != nil {
		return nil, err
	}
	urls, err := parsePeerURLs(r.PeerURLs)
	if err != nil {
		return nil, err
	}
	added, all, err := c.node.AddMember(withRequester(ctx), urls, r.IsLearner)
	if err != nil {
		return nil, toStatus(err)
	}
	return &pb.MemberAddResponse{Header: c.memberHeader(), Member: memberOf(added), Members: membersOf(all)}, nil
}

func (c *clusterServer) MemberRemove(ctx context.Context, r *pb.MemberRemoveRequest) (*pb.MemberRemoveResponse, error) {
	all, err := c.node.RemoveMember(withRequester(ctx), r.ID)
	if err != nil {
		return nil, toStatus(err)
	}
	return &pb.MemberRemoveResponse{Header: c.memberHeader(), Members: membersOf(all)}, nil
}

// MemberUpdate validates URLs as MemberAdd does. etcd's MemberUpdate is less strict, and accepts
// URLs that it cannot dial.
func (c *clusterServer) MemberUpdate(ctx context.Context, r *pb.MemberUpdateRequest) (*pb.MemberUpdateResponse, error) {
	if err := c.checkSize(proto.Size(r)); err != nil {
		return nil, err
	}
	urls, err := parsePeerURLs(r.PeerURLs)
	if err != nil {
		return nil, err
	}
	all, err := c.node.UpdateMember(withRequester(ctx), r.ID, urls)
	if err != nil {
		return nil, toStatus(err)
	}
	return &pb.MemberUpdateResponse{Header: c.memberHeader(), Members: membersOf(all)}, nil
}

func (c *clusterServer) MemberPromote(ctx context.Context, r *pb.MemberPromoteRequest) (*pb.MemberPromoteResponse, error) {
	all, err := c.node.PromoteMember(withRequester(ctx), r.ID)
	if err != nil {
		return nil, toStatus(err)
	}
	return &pb.MemberPromoteResponse{Header: c.memberHeader(), Members: membersOf(all)}, nil
}

// withRequester attributes a membership change to the caller.
func withRequester(ctx context.Context) context.Context {
	return node.WithRequester(ctx, access.From(ctx).User)
}

func (c *clusterServer) memberHeader() *pb.ResponseHeader { return c.id.header(0, c.node.Term()) }

func membersOf(members []membership.Member) []*pb.Member {
	all := make([]*pb.Member, len(members))
	for i, m := range members {
		all[i] = memberOf(m)
	}
	return all
}

func memberOf(m membership.Member) *pb.Member {
	return &pb.Member{ID: m.ID, Name: m.Name, PeerURLs: m.PeerURLs, ClientURLs: m.ClientURLs, IsLearner: m.IsLearner}
}

// parsePeerURLs accepts only URLs that are valid in etcd and that a member can dial. Such a URL has
// a scheme, host and port, or names a Unix socket. The check is strict because adding an
// unreachable voter can cost the cluster its quorum. Without a quorum, that voter cannot be removed
// again.
func parsePeerURLs(given []string) ([]string, error) {
	if len(given) == 0 {
		return nil, rpctypes.ErrGRPCMemberBadURLs
	}
	urls := make([]string, len(given))
	for i, s := range given {
		s = strings.TrimSpace(s)
		u, err := url.Parse(s)
		if err != nil {
			return nil, rpctypes.ErrGRPCMemberBadURLs
		}
		switch u.Scheme {
		case "http", "https":
			if n, err := strconv.ParseUint(u.Port(), 10, 16); err != nil || n == 0 || u.Path != "" {
				return nil, rpctypes.ErrGRPCMemberBadURLs
			}
		case "unix", "unixs":
			if u.Host+u.Path == "" {
				return nil, rpctypes.ErrGRPCMemberBadURLs
			}
		default:
			return nil, rpctypes.ErrGRPCMemberBadURLs
		}
		urls[i] = s
	}
	return urls, nil
}
