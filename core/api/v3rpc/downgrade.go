package v3rpc

import (
	"cmp"
	"context"
	"errors"

	"github.com/coreos/go-semver/semver"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/api/v3/version"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// errStays is what who wants to go back to an earlier etcd is told, once his
// wish would be valid there. Members of that release couldn't read the data.
var errStays = status.Error(codes.Unimplemented, "muster: a cluster can't be downgraded to an earlier etcd in place: restore a snapshot there")

// Downgrade checks a target as etcd does. No downgrade is ever under way here, so that there is none to cancel either:
// etcd takes that for success.
func (m *maintenanceServer) Downgrade(_ context.Context, r *pb.DowngradeRequest) (*pb.DowngradeResponse, error) {
	now, err := semver.NewVersion(cmp.Or(m.node.View().ClusterVersion, m.storageVersion)) // the first leader may not have said it yet
	if err != nil {
		return nil, toStatus(err)
	}
	switch r.Action {
	case pb.DowngradeRequest_VALIDATE, pb.DowngradeRequest_ENABLE:
		if err := canDowngrade(now, r.Version); err != nil {
			return nil, err
		}
		if r.Action == pb.DowngradeRequest_ENABLE {
			return nil, errStays
		}
	case pb.DowngradeRequest_CANCEL:
	default:
		return nil, toStatus(errors.New("etcdserver: unknown method"))
	}
	return &pb.DowngradeResponse{Header: m.header(), Version: version.Cluster(now.String())}, nil
}

// canDowngrade lets the release before this one through, written as 3.6 or 3.6.0.
func canDowngrade(now *semver.Version, to string) error {
	target, err := semver.NewVersion(to)
	if err != nil {
		if target, err = semver.NewVersion(to + ".0"); err != nil {
			return rpctypes.ErrGRPCWrongDowngradeVersionFormat
		}
	}
	if target.Major != now.Major || target.Minor != now.Minor-1 {
		return rpctypes.ErrGRPCInvalidDowngradeTargetVersion
	}
	return nil
}
