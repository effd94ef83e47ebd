package machine_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/keyspace"
)

const (
	smallQuota  = 2 << 20
	instanceKey = "/muster/v1/inst/default/web/a"
	healthKey   = "/muster/v1/health/default/web/a"
	overrideKey = "/muster/v1/ovr/default/web/a"
)

// fullRig returns a machine at the given feature level whose quota is used up by ordinary keys. The
// machine also stores the key instanceKey.
func fullRig(t *testing.T, level machine.Level) *rig {
	t.Helper()
	r := newRig(t, machine.Config{Settings: machine.Settings{Quota: smallQuota}})
	if err := errors.Join(r.apply(machine.RaiseLevel, machine.EncodeRaiseLevel(level)).Err, r.put(instanceKey, "{}", 0)); err != nil {
		t.Fatal(err)
	}
	for i := 0; r.put(fmt.Sprintf("k/%01000d", i), "", 0) == nil; i++ {
		if i > smallQuota/1000 {
			t.Fatal("the quota is not enforced")
		}
	}
	return r
}

// fillWith overwrites key until a write is rejected, and returns how much the store has grown.
func (r *rig) fillWith(key string) int64 {
	before := r.m.Publish().Used
	for i := 0; r.put(key, strings.Repeat("x", 8<<10), 0) == nil; i++ {
		if i > 1000 {
			r.t.Fatalf("writes to %s are never refused", key)
		}
	}
	return r.m.Publish().Used - before
}

func putOps(keys ...string) (ops []*pb.RequestOp) {
	for _, key := range keys {
		ops = append(ops, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key)}}})
	}
	return ops
}

func TestTheReserveAdmitsOnlyHealthDrainsAndOverrides(t *testing.T) {
	nested := func(key string) []*pb.RequestOp {
		return []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Success: putOps(key)}}}}
	}
	put := func(key string, size int) []byte {
		return marshal(t, &pb.PutRequest{Key: []byte(key), Value: make([]byte, size)})
	}
	cases := []struct {
		name     string
		kind     machine.Kind
		body     []byte
		admitted bool
	}{
		{"ordinary key", machine.Put, put("k", 1), false},
		{"similar key", machine.Put, put("/muster/v1/healthy/x", 1), false},
		{"prefix without a slash", machine.Put, put("/muster/v1/health", 1), false},
		{"policy", machine.Put, put("/muster/v1/svc/default/web", 1), false},
		{"new instance", machine.Put, put(instanceKey+"2", 1), false},
		{"registered instance", machine.Put, put(instanceKey, 1), true},
		{"first health", machine.Put, put(healthKey, 1), true},
		{"largest put", machine.Put, put(healthKey, keyspace.MaxReservePut-len(healthKey)), true},
		{"larger put", machine.Put, put(healthKey, keyspace.MaxReservePut-len(healthKey)+1), false},
		{"override", machine.Put, put(overrideKey, 1), true},
		{"txn", machine.Txn, marshal(t, &pb.TxnRequest{Success: putOps(instanceKey, healthKey)}), true},
		{"txn with an ordinary key", machine.Txn, marshal(t, &pb.TxnRequest{Success: putOps("k", healthKey)}), false},
		{"ordinary key in the other branch", machine.Txn, marshal(t, &pb.TxnRequest{Success: putOps(healthKey), Failure: putOps("k")}), false},
		{"nested health", machine.Txn, marshal(t, &pb.TxnRequest{Success: nested(healthKey)}), true},
		{"nested ordinary key", machine.Txn, marshal(t, &pb.TxnRequest{Success: nested("k")}), false},
		{"ordinary lease", machine.LeaseGrant, marshal(t, &pb.LeaseGrantRequest{ID: 7, TTL: 60}), false},
		{"lease of an override", machine.LeaseGrant, marshal(t, &pb.LeaseGrantRequest{ID: keyspace.ReserveLeaseID(7), TTL: 60}), true},
	}
	for _, level := range []machine.Level{2, 3} {
		r := fullRig(t, level)
		for _, c := range cases {
			want := machine.ErrNoSpace
			if c.admitted && level == 3 {
				want = nil
			}
			if err := r.apply(c.kind, c.body).Err; !errors.Is(err, want) {
				t.Errorf("level %d, %s: got %v, want %v", level, c.name, err, want)
			}
		}
		if !r.m.Publish().HasAlarm(pb.AlarmType_NOSPACE) {
			t.Errorf("level %d: the alarm was cleared", level)
		}
	}
}

func TestOnlyTheSweepCreatesRecordsFromTheReserve(t *testing.T) {
	const host = "/muster/hosts/h1"
	r := newRig(t, machine.Config{})
	r.mustApply(machine.RaiseLevel, machine.EncodeRaiseLevel(3))
	r.mustApply(machine.SetSettings, machine.Settings{Quota: 1}.Encode())
	for _, req := range []*pb.InternalRaftRequest{
		{AuthUserAdd: &pb.AuthUserAddRequest{Name: "root"}},
		{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}},
		{AuthUserAdd: &pb.AuthUserAddRequest{Name: "agent"}},
		{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "agent"}},
		{AuthRoleGrantPermission: &pb.AuthRoleGrantPermissionRequest{Name: "agent", Perm: &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte(host)}}},
		{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "agent", Role: "agent"}},
		{AuthEnable: &pb.AuthEnableRequest{}},
	} {
		r.mustApply(machine.AuthChange, marshal(t, req))
	}
	r.rev = r.m.Publish().Auth.Revision
	sweep := func(size int, keys ...string) []byte {
		ops := putOps(keys...)
		ops[0].GetRequestPut().Value = make([]byte, size)
		return marshal(t, &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Success: ops}}}}})
	}
	largest := sweep(keyspace.MaxRecord-len(host), host)
	for _, c := range []struct {
		name, user string
		body       []byte
		want       error
	}{
		{"larger record", "root", sweep(keyspace.MaxRecord-len(host)+1, host), machine.ErrNoSpace},
		{"with an ordinary key", "root", sweep(1, host, "/muster/hostsx"), machine.ErrNoSpace},
		{"not nested", "root", marshal(t, &pb.TxnRequest{Success: putOps(host)}), machine.ErrNoSpace},
		{"narrow user", "agent", sweep(1, host), machine.ErrNoSpace},
		{"largest record", "root", largest, nil},
		{"all prefixes", "root", sweep(1, host, "/muster/v1/node/h1", "/muster/vanished/default/web"), nil},
		{"an agent overwrites its record", "agent", marshal(t, &pb.TxnRequest{Success: putOps(host)}), nil},
	} {
		r.user = c.user
		if err := r.apply(machine.Txn, c.body).Err; !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, err, c.want)
		}
	}
	r.user = "root"
	for range 200 {
		r.apply(machine.Txn, largest)
	}
	if used, half := r.m.Publish().Used, keyspace.ReserveSize(1)/2; used > half+1 || used < half-2*keyspace.MaxRecord {
		t.Errorf("records took %d bytes, want about %d", used, half)
	}
	if err := r.put(healthKey, "critical", 0); err != nil {
		t.Errorf("a health report after the records: %v", err)
	}
}

func TestTombstonesAndFlappingLeaveOperatorsTheirShareOfTheReserve(t *testing.T) {
	r := fullRig(t, 3)
	r.apply(machine.DeleteRange, marshal(t, &pb.DeleteRangeRequest{Key: []byte("k/"), RangeEnd: []byte("k0")}))
	size := keyspace.ReserveSize(smallQuota)
	if used := r.m.Publish().Used; used < smallQuota+size {
		t.Fatalf("test setup: the store has only %d bytes with the tombstones", used)
	}
	near := func(got, want int64) bool { return got > want-10<<10 && got < want+10<<10 }
	if got := r.fillWith(healthKey); !near(got, size/4*3) {
		t.Errorf("health took %d of %d bytes", got, size)
	}
	if got := r.fillWith(overrideKey); !near(got, size/4) {
		t.Errorf("overrides took %d of %d bytes", got, size)
	}
}

func TestCompactionRefillsTheReserveOfAStoreFullOfLiveData(t *testing.T) {
	r := fullRig(t, 3)
	first := r.fillWith(healthKey)
	r.apply(machine.Compact, marshal(t, &pb.CompactionRequest{Revision: r.m.Publish().KV.Rev()}))
	if again := r.fillWith(healthKey); again < first-20<<10 {
		t.Errorf("health reports could use %d bytes at first, and %d after a compaction", first, again)
	}
	if err := r.put("k", "v", 0); !errors.Is(err, machine.ErrNoSpace) {
		t.Errorf("an ordinary put: %v", err)
	}
}

func TestAMemberRestartedFromCheckpointsUsesTheReserveLikeTheOthers(t *testing.T) {
	steady, restarted := fullRig(t, 3), fullRig(t, 3)
	random := rand.New(rand.NewPCG(1, 2))
	admitted, refused := 0, 0
	for step := range 600 {
		key := []string{healthKey, instanceKey, overrideKey, "k"}[random.IntN(4)]
		kind, body := machine.Put, marshal(t, &pb.PutRequest{Key: []byte(key), Value: make([]byte, random.IntN(60<<10))})
		switch random.IntN(60) {
		case 0:
			kind, body = machine.Compact, marshal(t, &pb.CompactionRequest{Revision: steady.m.Publish().KV.Rev() - random.Int64N(20)})
		case 1:
			kind, body = machine.DeleteRange, marshal(t, &pb.DeleteRangeRequest{Key: []byte(healthKey)})
		case 2:
			kind, body = machine.Alarm, marshal(t, &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, MemberID: 1, Alarm: pb.AlarmType_NOSPACE})
		case 3:
			m, err := machine.Restore(machine.Config{}, dump(t, restarted.m.Publish()))
			if err != nil {
				t.Fatal(err)
			}
			restarted.m = m
		}
		a, b := steady.apply(kind, body), restarted.apply(kind, body)
		v := steady.m.Publish()
		if (a.Err == nil) != (b.Err == nil) || v.Hash != restarted.m.Publish().Hash {
			t.Fatalf("step %d: %v on one member, %v on the other", step, a.Err, b.Err)
		}
		if v.Used > smallQuota+keyspace.ReserveSize(smallQuota)+10<<10 {
			t.Fatalf("step %d: %d bytes are in use", step, v.Used)
		}
		if kind == machine.Put && key != "k" && a.Err == nil {
			admitted++
		} else if kind == machine.Put && key != "k" {
			refused++
		}
	}
	if admitted < 50 || refused < 50 {
		t.Errorf("%d writes were admitted and %d rejected; the test needs more of each", admitted, refused)
	}
}

func TestRevisionReleasingFindsTheLeastCompactionThatFreesEnough(t *testing.T) {
	r := newRig(t, machine.Config{})
	for i := range 100 {
		if err := r.put(fmt.Sprint(i%7), strings.Repeat("x", i*10), 0); err != nil {
			t.Fatal(err)
		}
	}
	compact := func(rev int64) int64 {
		r.apply(machine.Compact, marshal(t, &pb.CompactionRequest{Revision: rev}))
		return r.m.Publish().Used
	}
	for _, n := range []int64{1, 500, 5000, 10000} {
		v := r.m.Publish()
		rev := v.KV.RevisionReleasing(n)
		if short, enough := v.Used-compact(rev-1), v.Used-compact(rev); short >= n || enough < n {
			t.Errorf("target of %d bytes: compacting at revision %d frees %d, and at the previous revision %d", n, rev, enough, short)
		}
	}
	v := r.m.Publish()
	if freed := v.Used - compact(v.KV.RevisionReleasing(1<<40)); freed != v.KV.HistoryBytes() || r.m.Publish().KV.HistoryBytes() != 0 {
		t.Errorf("a full compaction freed %d of %d bytes", freed, v.KV.HistoryBytes())
	}
}

// The leader frees a Consul key with a put that names no value, but stores the old one again.
func TestKeptValuesCountAgainstTheReserve(t *testing.T) {
	r := newRig(t, machine.Config{})
	if err := errors.Join(
		r.apply(machine.RaiseLevel, machine.EncodeRaiseLevel(3)).Err,
		r.put("large", strings.Repeat("x", 300<<10), 0), r.put("small", "x", 0), r.put(healthKey, strings.Repeat("x", 500<<10), 0),
		r.apply(machine.SetSettings, machine.Settings{Quota: 1}.Encode()).Err,
	); err != nil {
		t.Fatal(err)
	}
	free := func(keys ...string) error {
		var all pb.TxnRequest
		for _, key := range keys {
			ops := putOps("/muster/consul/locks/"+key, key)
			ops[1].GetRequestPut().IgnoreValue = true
			all.Success = append(all.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Success: ops}}})
		}
		return r.apply(machine.Txn, marshal(t, &all)).Err
	}
	expect := func(what string, got, want error) {
		t.Helper()
		if !errors.Is(got, want) {
			t.Errorf("%s: got %v, want %v", what, got, want)
		}
	}
	expect("300 KiB of 512", free("large"), nil)
	expect("600 KiB of 512", free("small", "large"), machine.ErrNoSpace)
	expect("800 KiB of 768", r.apply(machine.Put, marshal(t, &pb.PutRequest{Key: []byte(healthKey), IgnoreValue: true})).Err, machine.ErrNoSpace)
	expect("small key", free("small"), nil)
	expect("override", r.put(overrideKey, "x", 0), nil)
}
