package v3rpc

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/machine"
)

// maintenanceServer implements etcd's Maintenance service.
type maintenanceServer struct {
	pb.UnimplementedMaintenanceServer
	*member
	limits         *limits
	version        string
	storageVersion string
	log            *slog.Logger
}

func (m *maintenanceServer) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	st := m.node.Status()
	hdr := m.header()
	resp := &pb.StatusResponse{
		Header:           hdr,
		Version:          m.version,
		StorageVersion:   m.storageVersion,
		Leader:           m.node.Leader(),
		RaftIndex:        st.CommitIndex,
		RaftAppliedIndex: st.AppliedIndex,
		RaftTerm:         hdr.RaftTerm,
		DbSize:           max(st.DBSize, minDBSize),
		DbSizeInUse:      max(st.InUse, minDBSize),
		DbSizeQuota:      st.Quota,
		IsLearner:        m.node.IsLearner(),
		DowngradeInfo:    &pb.DowngradeInfo{},
	}
	if resp.Leader == 0 {
		resp.Errors = append(resp.Errors, "etcdserver: no leader")
	}
	resp.Errors = append(resp.Errors, st.Errors...)
	for _, a := range m.alarms(pb.AlarmType_NONE) {
		resp.Errors = append(resp.Errors, fmt.Sprintf("memberID:%d alarm:%s", a.MemberID, a.Alarm))
	}
	return resp, nil
}

// minDBSize is the smallest size of an etcd database, one page. Some clients divide by the size.
const minDBSize = 4096

// Alarm lists, raises or disarms alarms. Any user may list the alarms that this member has applied.
// Raising and disarming an alarm go through the log and require the root role.
func (m *maintenanceServer) Alarm(ctx context.Context, r *pb.AlarmRequest) (*pb.AlarmResponse, error) {
	if r.Action == pb.AlarmRequest_GET {
		return &pb.AlarmResponse{Header: m.header(), Alarms: m.alarms(r.Alarm)}, nil
	}
	if err := m.node.View().Auth.CheckAdmin(access.From(ctx).User); err != nil {
		return nil, toStatus(err)
	}
	return executeInto(ctx, m.member, machine.Alarm, r, new(pb.AlarmResponse))
}

// Defragment does nothing, because each checkpoint rewrites the state compactly. It succeeds so
// that maintenance jobs written for etcd keep working.
func (m *maintenanceServer) Defragment(context.Context, *pb.DefragmentRequest) (*pb.DefragmentResponse, error) {
	m.log.Info("ignored a defragmentation request, because the store is never fragmented")
	return &pb.DefragmentResponse{}, nil // no header, as in etcd
}

// alarms returns the active alarms of the given kind, as applied by this member. AlarmType_NONE
// selects all kinds that etcd knows, so it excludes machine.AlarmSuspect. That alarm concerns other
// hosts, but etcd's clients would treat a member that reports any alarm as unhealthy.
func (m *maintenanceServer) alarms(kind pb.AlarmType) []*pb.AlarmMember {
	var all []*pb.AlarmMember
	for _, a := range m.node.View().ReportedAlarms(time.Now()) {
		if a.Type == kind || kind == pb.AlarmType_NONE && a.Type != machine.AlarmSuspect {
			all = append(all, &pb.AlarmMember{MemberID: a.Member, Alarm: a.Type})
		}
	}
	return all
}
