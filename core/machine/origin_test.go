package machine_test

import (
	"fmt"
	"slices"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
)

// putAs writes a key as a v2 client does.
func (r *rig) putAs(o machine.Origin, key string, lease int64) {
	r.t.Helper()
	put := o.MarkPut(&pb.PutRequest{Key: []byte(key), Lease: lease})
	txn := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put}}}}
	if err := r.do(machine.Txn, txn, &pb.TxnResponse{}); err != nil {
		r.t.Fatal(err)
	}
}

// takeEvents returns the events since the last call, as text.
func (r *rig) takeEvents() []string {
	r.t.Helper()
	var all []string
	for _, e := range r.m.TakeEvents() {
		var kv mvccpb.KeyValue
		if err := proto.Unmarshal(e.KV, &kv); err != nil {
			r.t.Fatal(err)
		}
		o := machine.OriginOf(&kv)
		all = append(all, fmt.Sprintf("%d %s created %d origin %d in %d prev %v", e.Rev, kv.Key, kv.CreateRevision, o.Kind(), o.PathLen(), e.Prev != nil))
	}
	return all
}

func expect(t *testing.T, got []string, want ...string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("got events\n%q, want\n%q", got, want)
	}
}

func TestExpiredV2DirectoryDeletesContents(t *testing.T) {
	r := newRig(t, machine.Config{})
	r.apply(machine.RaiseLevel, machine.EncodeRaiseLevel(machine.Latest))
	for id := range int64(3) {
		if err := r.do(machine.LeaseGrant, &pb.LeaseGrantRequest{ID: id + 1, TTL: 10}, &pb.LeaseGrantResponse{}); err != nil {
			t.Fatal(err)
		}
	}
	r.putAs(machine.OriginSet, "/d/", 1)
	for key, lease := range map[string]int64{"/d/x": 2, "/d/y/z": 0, "/d0": 0, "/v3/": 3, "/v3/x": 0} {
		if err := r.put(key, "", lease); err != nil {
			t.Fatal(err)
		}
	}
	r.takeEvents()
	r.apply(machine.LeaseExpire, machine.EncodeLeaseExpire(1, []int64{1}))
	expect(t, r.takeEvents(),
		"8 /d/ created 0 origin 7 in 2 prev true", "8 /d/x created 0 origin 7 in 2 prev true", "8 /d/y/z created 0 origin 7 in 2 prev true")
	if keys := r.m.Publish().Leases.Keys(2); len(keys) != 0 {
		t.Errorf("deleted keys are still attached: %q", keys)
	}
	// A v3 key that ends in a slash is not a directory, so only that key expires.
	r.apply(machine.LeaseExpire, machine.EncodeLeaseExpire(1, []int64{3}))
	expect(t, r.takeEvents(), "9 /v3/ created 0 origin 7 in 0 prev true")
}

func TestOriginsRequireFeatureLevel(t *testing.T) {
	r := newRig(t, machine.Config{})
	r.putAs(machine.OriginSet, "k", 0)
	r.putAs(machine.OriginSet, "k", 0)
	expect(t, r.takeEvents(), "2 k created 2 origin 0 in 0 prev false", "3 k created 2 origin 0 in 0 prev true")
	r.apply(machine.RaiseLevel, machine.EncodeRaiseLevel(machine.Latest))
	r.putAs(machine.OriginUpdate, "k", 0)
	r.putAs(machine.OriginSet, "k", 0)
	expect(t, r.takeEvents(), "4 k created 2 origin 3 in 0 prev true", "5 k created 5 origin 1 in 0 prev true")
}

func TestDirectoryExpiryRequiresPermissionForContents(t *testing.T) {
	r := newRig(t, machine.Config{})
	r.apply(machine.RaiseLevel, machine.EncodeRaiseLevel(machine.Latest))
	key, all := []byte("/d/"), []byte("/d0")
	for _, req := range []*pb.InternalRaftRequest{
		{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "root"}},
		{AuthUserAdd: &pb.AuthUserAddRequest{Name: "root"}},
		{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}},
		{AuthUserAdd: &pb.AuthUserAddRequest{Name: "one"}},
		{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "one"}},
		{AuthRoleGrantPermission: &pb.AuthRoleGrantPermissionRequest{Name: "one", Perm: &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: key}}},
		{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "one", Role: "one"}},
		{AuthUserAdd: &pb.AuthUserAddRequest{Name: "all"}},
		{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "all"}},
		{AuthRoleGrantPermission: &pb.AuthRoleGrantPermissionRequest{Name: "all", Perm: &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: key, RangeEnd: all}}},
		{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "all", Role: "all"}},
	} {
		if res := r.apply(machine.AuthChange, marshal(t, req)); res.Err != nil {
			t.Fatalf("%v: %v", req, res.Err)
		}
	}
	if err := r.do(machine.LeaseGrant, &pb.LeaseGrantRequest{ID: 1, TTL: 10}, &pb.LeaseGrantResponse{}); err != nil {
		t.Fatal(err)
	}
	r.putAs(machine.OriginSet, "/d/", 1)
	if res := r.apply(machine.AuthChange, marshal(t, &pb.InternalRaftRequest{AuthEnable: &pb.AuthEnableRequest{}})); res.Err != nil {
		t.Fatal(res.Err)
	}
	v := r.m.Publish()
	put := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: machine.OriginSet.MarkPut(&pb.PutRequest{Key: key})}}}}
	for user, may := range map[string]bool{"one": false, "all": true} {
		p, err := v.Permit(user, v.Auth.Revision)
		if err != nil {
			t.Fatal(err)
		}
		if err := p.Txn(put); (err == nil) != may {
			t.Errorf("unexpected result when %s writes the directory: %v", user, err)
		}
		if err := p.WriteLease(1); (err == nil) != may {
			t.Errorf("unexpected result when %s revokes the directory's lease: %v", user, err)
		}
	}
}
