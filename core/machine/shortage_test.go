package machine_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
)

// A huge value can exceed the quota of a nearly empty store. In that case a single command both
// raises and clears the NOSPACE alarm.
func TestClearedNoSpaceAlarmIsStillReported(t *testing.T) {
	r := newRig(t, machine.Config{Settings: machine.Settings{Quota: 10 << 10}})
	began := time.Unix(1700000000, 0)
	put := func(value string) error {
		body := marshal(t, &pb.PutRequest{Key: []byte("k"), Value: []byte(value)})
		r.index++
		c := machine.Command{Kind: machine.Put, Member: 7, Time: began.UnixNano(), Body: body}
		res := r.m.Apply(r.index, r.term, c.AppendTo(nil), true)
		r.m.EndEntry(r.index, r.term)
		return res.Err
	}
	if err := put("small"); err != nil || len(r.m.Publish().ReportedAlarms(began)) != 0 {
		t.Fatalf("%v, alarms %v", err, r.m.Publish().ReportedAlarms(began))
	}
	if err := put(strings.Repeat("x", 20<<10)); !errors.Is(err, machine.ErrNoSpace) {
		t.Fatal(err)
	}
	v := r.m.Publish()
	if reported := v.ReportedAlarms(began.Add(50 * time.Second)); len(v.Alarms) != 0 || len(reported) != 1 || reported[0] != (machine.RaisedAlarm{Member: 7, Type: pb.AlarmType_NOSPACE}) {
		t.Errorf("active %v, reported %v", v.Alarms, reported)
	}
	if reported := v.ReportedAlarms(began.Add(2 * time.Minute)); len(reported) != 0 {
		t.Errorf("two minutes later: %v", reported)
	}
	if err := put("small"); err != nil {
		t.Errorf("a put that fits: %v", err)
	}
	r.apply(machine.Alarm, marshal(t, &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, MemberID: 7, Alarm: pb.AlarmType_NOSPACE}))
	if reported := r.m.Publish().ReportedAlarms(began); len(reported) != 0 {
		t.Errorf("after the alarm is disarmed: %v", reported)
	}
}
