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

// errNoDowngrade rejects a valid downgrade, because an earlier etcd cannot read Muster's data.
var errNoDowngrade = status.Error(codes.Unimplemented, "muster: a cluster cannot be downgraded to an earlier etcd version in place: restore a snapshot into a new etcd cluster instead")

// Downgrade validates the target version as etcd does. A downgrade is never in progress, so
// cancelling one succeeds without effect, as in etcd.
func (m *maintenanceServer) Downgrade(_ context.Context, r *pb.DowngradeRequest) (*pb.DowngradeResponse, error) {
	// The cluster version is empty until the first leader has set it.
	now, err := semver.NewVersion(cmp.Or(m.node.View().ClusterVersion, m.storageVersion))
	if err != nil {
		return nil, toStatus(err)
	}
	switch r.Action {
	case pb.DowngradeRequest_VALIDATE, pb.DowngradeRequest_ENABLE:
		if err := checkDowngradeTarget(now, r.Version); err != nil {
			return nil, err
		}
		if r.Action == pb.DowngradeRequest_ENABLE {
			return nil, errNoDowngrade
		}
	case pb.DowngradeRequest_CANCEL:
	default:
		return nil, toStatus(errors.New("etcdserver: unknown method"))
	}
	return &pb.DowngradeResponse{Header: m.header(), Version: version.Cluster(now.String())}, nil
}

// checkDowngradeTarget accepts only the previous minor version, written as 3.6 or 3.6.0.
func checkDowngradeTarget(now *semver.Version, to string) error {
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
