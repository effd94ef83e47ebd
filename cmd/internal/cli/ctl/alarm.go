package ctl

import (
	"context"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
)

func alarmCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "alarm",
		Short: "List and disarm cluster alarms",
		Long: `List and disarm cluster alarms.

NOSPACE: the store's quota is exhausted, and writes that need space are rejected. The alarm clears
automatically once an eighth of the quota is free.

CORRUPT: the members' data differ and no majority agrees, so all reads and writes are rejected. The
alarm clears automatically once a majority agrees.

SUSPECT: an unusually large share of service registrations was not renewed in time. The cluster
delays their expiry, and reads and writes continue. The alarm clears when none of them is overdue.`,
		Example: `  muster ctl alarm list
  muster ctl alarm disarm`,
	}
	cmd.AddCommand(alarmListCommand(g), alarmDisarmCommand(g))
	return cmd
}

func alarmListCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Short:   "List the alarms",
		Long:    `List the active alarms, each with its member and type.`,
		Example: `  muster ctl alarm list -w fields --hex`,
		RunE: g.runWithArgs(0, "alarm list command accepts no arguments", func(ctx context.Context, v *invocation, _ []string) error {
			if err := checkFormat(g.format, alarmResult{}); err != nil {
				return err
			}
			resp, err := activeAlarms(ctx, v)
			if err != nil {
				return err
			}
			return v.print(alarmResult{resp})
		}),
	}
}

func alarmDisarmCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "disarm",
		Short: "Disarm all alarms",
		Long: `Disarm all alarms and list them. An alarm is raised again if its cause persists, so first free space
or replace the diverged member.`,
		Example: `  muster ctl alarm disarm`,
		RunE: g.runWithArgs(0, "alarm disarm command accepts no arguments", func(ctx context.Context, v *invocation, _ []string) error {
			if err := checkFormat(g.format, alarmResult{}); err != nil {
				return err
			}
			raised, err := activeAlarms(ctx, v)
			if err != nil {
				return err
			}
			all := &pb.AlarmResponse{}
			for _, a := range raised.GetAlarms() {
				resp, err := invoke(ctx, v, pb.NewMaintenanceClient, pb.MaintenanceClient.Alarm, &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, MemberID: a.GetMemberID(), Alarm: a.GetAlarm()})
				if err != nil {
					return err
				}
				all.Alarms = append(all.Alarms, resp.GetAlarms()...)
			}
			return v.print(alarmResult{all})
		}),
	}
}

// activeAlarms returns etcd's alarms and the SUSPECT alarm, which members report only when it is
// requested explicitly.
func activeAlarms(ctx context.Context, v *invocation) (*pb.AlarmResponse, error) {
	resp, err := invoke(ctx, v, pb.NewMaintenanceClient, pb.MaintenanceClient.Alarm, &pb.AlarmRequest{Action: pb.AlarmRequest_GET})
	if err != nil {
		return nil, err
	}
	suspect, err := invoke(ctx, v, pb.NewMaintenanceClient, pb.MaintenanceClient.Alarm, &pb.AlarmRequest{Action: pb.AlarmRequest_GET, Alarm: machine.AlarmSuspect})
	if err != nil {
		return nil, err
	}
	resp.Alarms = append(resp.Alarms, suspect.GetAlarms()...)
	return resp, nil
}

// An alarmResult is a list of alarms. After "alarm disarm" it has no header, because it combines
// several responses. Its JSON form ignores --hex, because etcdctl ignores that flag here too.
type alarmResult struct{ *pb.AlarmResponse }

func (r alarmResult) simple(t *text) {
	for _, a := range r.GetAlarms() {
		t.printf("memberID:%d alarm:%s\n", a.GetMemberID(), machine.AlarmName(a.GetAlarm()))
	}
}

func (r alarmResult) fields(t *text) {
	t.header(r.GetHeader())
	for _, a := range r.GetAlarms() {
		t.printf("\"MemberID\" : %s\n\"AlarmType\" : %s\n\n", t.id(a.GetMemberID()), machine.AlarmName(a.GetAlarm()))
	}
}
