package v3rpc

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/identity/historyid"
)

// checkHistory rejects a call whose client expects a different history ID; see package historyid.
// It runs before authentication, because a client from before a restore has no valid token and
// should learn the real reason for the failure.
func (g *guard) checkHistory(ctx context.Context, m *method) error {
	values := headerOf(ctx).history
	if len(values) == 0 {
		return nil
	}
	if simbug.On(simbug.HistoryIgnored) {
		return nil
	}
	local, err := g.localHistory(ctx, m)
	if err != nil || !local.Known() {
		return err
	}
	// SetHeader and SetTrailer fail only if the client has disconnected, which the handler notices.
	md := metadata.MD{historyid.Key: {local.String()}}
	_ = grpc.SetHeader(ctx, md)
	for _, value := range values {
		if value == historyid.Query {
			continue
		}
		expected, err := historyid.Parse(value)
		if err != nil {
			return status.Errorf(codes.InvalidArgument, "muster: metadata %s: %v", historyid.Key, err)
		}
		if expected.Conflicts(local) {
			_ = grpc.SetTrailer(ctx, md)
			return status.Errorf(codes.FailedPrecondition,
				"muster: the client expects history ID %s, but this member has history ID %s: the cluster was restored or replaced, or the endpoint belongs to another cluster", expected, local)
		}
	}
	if m.Shape != access.Unary {
		// send the header now, since the first message may come much later
		_ = grpc.SendHeader(ctx, nil)
	}
	return nil
}

// localHistory returns the member's history ID. A member that has just started may not yet have
// applied the entry that sets the ID. In that case localHistory waits for the member to catch up,
// so that the caller can still check the ID.
func (g *guard) localHistory(ctx context.Context, m *method) (historyid.ID, error) {
	if own := g.node.View().History; own.Known() || describesMember(m.full) {
		return own, nil
	}
	if _, err := g.checkLeader(ctx, m); err != nil {
		return historyid.ID{}, err
	}
	if err := g.node.CatchUp(ctx); err != nil {
		if ctx.Err() == nil && g.node.Leader() == 0 {
			// Unlike a timeout, this error proves that nothing was proposed.
			return historyid.ID{}, rpctypes.ErrGRPCNoLeader
		}
		return historyid.ID{}, toStatus(err)
	}
	return g.node.View().History, nil
}

// describesMember reports whether a gRPC method is used to diagnose a member. Such a method must
// not wait for a quorum.
func describesMember(full string) bool {
	switch full {
	case pb.Maintenance_Status_FullMethodName, pb.Maintenance_Alarm_FullMethodName, pb.Cluster_MemberList_FullMethodName,
		healthpb.Health_Check_FullMethodName, healthpb.Health_List_FullMethodName, healthpb.Health_Watch_FullMethodName:
		return true
	}
	return false
}
