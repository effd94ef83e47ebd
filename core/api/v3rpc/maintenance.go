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

// maintenanceServer is etcd's Maintenance service.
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
		DbSize:           max(st.DBSize, emptyDatabase),
		DbSizeInUse:      max(st.InUse, emptyDatabase),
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

// emptyDatabase is what a database of etcd's takes at least, a page: there are
// clients that divide by the size.
const emptyDatabase = 4096

// Alarm lists alarms from what this member has applied, for any user; raising and
// disarming goes through the log, and is root's.
func (m *maintenanceServer) Alarm(ctx context.Context, r *pb.AlarmRequest) (*pb.AlarmResponse, error) {
	if r.Action == pb.AlarmRequest_GET {
		return &pb.AlarmResponse{Header: m.header(), Alarms: m.alarms(r.Alarm)}, nil
	}
	if err := m.node.View().Auth.CheckAdmin(access.From(ctx).User); err != nil {
		return nil, toStatus(err)
	}
	resp := new(pb.AlarmResponse)
	hdr, err := m.executeInto(ctx, machine.Alarm, r, resp)
	if err != nil {
		return nil, err
	}
	resp.Header = hdr
	return resp, nil
}

// Defragment has nothing to do: the state is rewritten whole and packed at each
// checkpoint. It succeeds, so that the cron jobs of etcd's operators go on working.
func (m *maintenanceServer) Defragment(context.Context, *pb.DefragmentRequest) (*pb.DefragmentResponse, error) {
	m.log.Info("defragmentation asked for: nothing to do, the state is never fragmented")
	return &pb.DefragmentResponse{}, nil // without a header, as etcd
}

// alarms are those of a kind in force, as this member has applied them; NONE stands for all that etcd knows. Its clients
// take any alarm for a member that isn't well, and AlarmSuspect says that others are not: only who asks for it is told.
func (m *maintenanceServer) alarms(kind pb.AlarmType) []*pb.AlarmMember {
	var all []*pb.AlarmMember
	for _, a := range m.node.View().ReportedAlarms(time.Now()) {
		if a.Type == kind || kind == pb.AlarmType_NONE && a.Type != machine.AlarmSuspect {
			all = append(all, &pb.AlarmMember{MemberID: a.Member, Alarm: a.Type})
		}
	}
	return all
}
