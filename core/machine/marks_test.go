package machine_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/testutil/must"
)

// newMarksRig returns a machine with leases 1 and 2 and two users. The user "app" may write a/, and
// the user "system" may write _muster/ and b/.
func newMarksRig(t *testing.T) *rig {
	r := newRig(t, machine.Config{})
	must.Do(t, r.apply(machine.RaiseLevel, machine.EncodeRaiseLevel(3)).Err)
	for _, id := range []int64{1, 2} {
		must.Do(t, r.do(machine.LeaseGrant, &pb.LeaseGrantRequest{ID: id, TTL: 60}, &pb.LeaseGrantResponse{}))
	}
	change := func(req *pb.InternalRaftRequest) { must.Do(t, r.apply(machine.AuthChange, marshal(t, req)).Err) }
	for name, dirs := range map[string][]string{auth.Root: nil, "app": {"a"}, "system": {"_muster", "b"}} {
		change(&pb.InternalRaftRequest{AuthUserAdd: &pb.AuthUserAddRequest{Name: name}})
		change(&pb.InternalRaftRequest{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: name}})
		change(&pb.InternalRaftRequest{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: name, Role: name}})
		for _, dir := range dirs {
			perm := &authpb.Permission{Key: []byte(dir + "/"), RangeEnd: []byte(dir + "0"), PermType: authpb.Permission_READWRITE}
			change(&pb.InternalRaftRequest{AuthRoleGrantPermission: &pb.AuthRoleGrantPermissionRequest{Name: name, Perm: perm}})
		}
	}
	change(&pb.InternalRaftRequest{AuthEnable: &pb.AuthEnableRequest{}})
	r.user, r.rev = auth.Root, 1<<40
	return r
}

func TestMarkPutPermissions(t *testing.T) {
	r := newMarksRig(t)
	longest := "a/" + strings.Repeat("x", keyspace.MaxMarked-2)
	for name, tt := range map[string]struct {
		user, mark, value string
		lease             int64
		allowed           bool
	}{
		"own":                 {"app", "2/a/1/m", "", 1, true},
		"signed":              {"app", "2/a/1/m" + keyspace.MarkSignature("h", "app"), "", 1, true},
		"longest key":         {"app", "2/" + longest + "/m", "", 1, true},
		"forged signature":    {"app", "2/a/1/m" + keyspace.MarkSignature("h", auth.Root), "", 1, false},
		"malformed signature": {"app", "2/a/1/m.x", "", 1, false},
		"foreign key":         {"app", "2/b/1/m", "", 1, false},
		"only the prefix":     {"system", "2/a/1/m", "", 2, false},
		"long key":            {"app", "2/" + longest + "x/m", "", 1, false},
		"long name":           {"app", "2/a/1/" + strings.Repeat("m", 1024), "", 1, false},
		"padded revision":     {"app", strings.Repeat("0", 19) + "2/a/1/m", "", 1, false},
		"no revision":         {"app", "x/a/1/m", "", 1, false},
		"value":               {"app", "2/a/1/m", "v", 1, false},
		"no lease":            {"app", "2/a/1/m", "", 0, false},
	} {
		r.user = tt.user
		if err := r.put(keyspace.WaiterMarks+tt.mark, tt.value, tt.lease); tt.allowed && err != nil || !tt.allowed && !errors.Is(err, auth.ErrPermissionDenied) {
			t.Errorf("%s: got %v; want allowed = %v", name, err, tt.allowed)
		}
	}
}

func TestMarkDeletePermissions(t *testing.T) {
	const a, b = keyspace.WaiterMarks + "2/a/1/m", keyspace.WaiterMarks + "2/b/1/m"
	for _, tt := range []struct {
		user, key, end string
		deleted        int64 // number of deleted keys; 0 if the request is denied
	}{
		{"app", a, "", 1},
		{"app", b, "", 0},
		{"app", a, b + "x", 0},
		{"app", a, "\x00", 0},
		{"system", a, "", 0},
		{"system", "_muster/", "_muster0", 0},
		{"system", "_muster/", a + "\x00", 0},
		{"system", keyspace.WaiterMarks + "2/b", "_muster0", 1},
		{auth.Root, "_muster/", "_muster0", 2},
	} {
		r := newMarksRig(t)
		must.Do(t, r.put(a, "", 1), r.put(b, "", 2))
		r.user = tt.user
		var resp pb.DeleteRangeResponse
		err := r.do(machine.DeleteRange, &pb.DeleteRangeRequest{Key: []byte(tt.key), RangeEnd: []byte(tt.end)}, &resp)
		if resp.Deleted != tt.deleted || errors.Is(err, auth.ErrPermissionDenied) != (tt.deleted == 0) {
			t.Errorf("%+v: deleted %d, %v", tt, resp.Deleted, err)
		}
	}
}

func TestMarksAreLimitedByQuotaMargin(t *testing.T) {
	r := newMarksRig(t)
	must.Do(t, r.setQuota("a/", 0, 0))
	r.user = "app"
	var err error
	marks := 0
	for ; err == nil && marks < keyspace.MinMarginBytes/1000; marks++ {
		err = r.put(fmt.Sprintf("%s2/a/%02000d/m", keyspace.WaiterMarks, marks), "", 1)
	}
	if v := r.m.Publish(); !errors.Is(err, machine.ErrQuotaExceeded) || marks < 2 || v.Quotas[0].Used.Bytes > keyspace.MinMarginBytes {
		t.Errorf("marker key %d: got %v, with the quotas %v", marks, err, v.Quotas)
	}
	must.Do(t, r.do(machine.LeaseRevoke, &pb.LeaseRevokeRequest{ID: 1}, &pb.LeaseRevokeResponse{}))
	if used := r.m.Publish().Quotas[0].Used; used != (machine.Amount{}) {
		t.Errorf("usage is %v after the marker keys were deleted", used)
	}
}

func TestAPermitAllocatesNothing(t *testing.T) {
	v, key := newMarksRig(t).m.Publish(), []byte("b/1")
	// Declare p outside the measured function, so that the permit outlives the call as it does in a
	// server.
	var p machine.Permit
	allocs := testing.AllocsPerRun(100, func() {
		var err error
		if p, err = v.Permit("system", 1<<40); err != nil {
			t.Fatal(err)
		}
	})
	if err := p.Read(key, nil); err != nil || allocs > 0 {
		t.Errorf("got %v and %v allocations", err, allocs)
	}
}
