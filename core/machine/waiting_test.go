package machine_test

import (
	"errors"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
)

func TestAFullStoreMovesAWaitingKeyToItsOwnerOnce(t *testing.T) {
	const key, owner, short = "job/a-01", 0xa, 0xb
	for level, want := range map[machine.Level]error{2: machine.ErrNoSpace, 3: nil} {
		r := newRig(t, machine.Config{})
		grant := func(id int64) error {
			return r.do(machine.LeaseGrant, &pb.LeaseGrantRequest{ID: id, TTL: 60}, &pb.LeaseGrantResponse{})
		}
		err := errors.Join(r.apply(machine.RaiseLevel, machine.EncodeRaiseLevel(level)).Err,
			grant(owner), grant(short), r.put(key, "v", short), r.put("job/c", "v", short))
		if level >= machine.PrefixQuotaSince {
			err = errors.Join(err, r.setQuota("job/", 1, 1))
		}
		alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: 1, Alarm: pb.AlarmType_NOSPACE}
		if err = errors.Join(err, r.do(machine.Alarm, alarm, &pb.AlarmResponse{})); err != nil {
			t.Fatal(err)
		}
		for i, step := range []struct {
			key, value string
			lease      int64
			want       error
		}{
			{"job/c", "", owner, machine.ErrNoSpace},
			{key, "w", owner, machine.ErrNoSpace},
			{key, "", owner, want},
			{key, "", owner, machine.ErrNoSpace},
			{key, "", short, machine.ErrNoSpace},
		} {
			put := &pb.PutRequest{Key: []byte(step.key), Value: []byte(step.value), IgnoreValue: step.value == "", Lease: step.lease}
			txn := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put}}}}
			if err := r.do(machine.Txn, txn, &pb.TxnResponse{}); !errors.Is(err, step.want) {
				t.Errorf("level %d, step %d: got %v; want %v", level, i, err, step.want)
			}
		}
	}
}
