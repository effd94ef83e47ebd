package machine_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
)

// newHostRig returns a machine with authentication, the user "operator" and the given identities.
// All have a role that grants every key.
func newHostRig(t testing.TB, identities ...enroll.Identity) *rig {
	t.Helper()
	r := newRig(t, machine.Config{})
	r.rev = 1 << 40
	r.mustApply(machine.RaiseLevel, machine.EncodeRaiseLevel(3))
	everything := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte{0}, RangeEnd: []byte{0}}
	for _, req := range []*pb.InternalRaftRequest{
		{AuthUserAdd: &pb.AuthUserAddRequest{Name: auth.Root}},
		{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: auth.Root, Role: auth.Root}},
		{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "all"}},
		{AuthRoleGrantPermission: &pb.AuthRoleGrantPermissionRequest{Name: "all", Perm: everything}},
		{AuthUserAdd: &pb.AuthUserAddRequest{Name: "operator"}},
		{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "operator", Role: "all"}},
		{AuthEnable: &pb.AuthEnableRequest{}},
	} {
		r.mustApply(machine.AuthChange, marshal(t, req))
	}
	for _, id := range identities {
		id.Key = enroll.Sum([]byte(id.User()))
		r.mustApply(machine.Enrollment, (&auth.Change{Add: &id}).Encode())
	}
	return r
}

func (r *rig) mustApply(kind machine.Kind, body []byte) {
	r.t.Helper()
	if err := r.apply(kind, body).Err; err != nil {
		r.t.Fatalf("%v: %v", kind, err)
	}
}

// request applies a request that writes, on behalf of user.
func (r *rig) request(user string, req proto.Message) error {
	kind := machine.Txn
	switch req.(type) {
	case *pb.PutRequest:
		kind = machine.Put
	case *pb.DeleteRangeRequest:
		kind = machine.DeleteRange
	case *pb.LeaseGrantRequest:
		kind = machine.LeaseGrant
	case *pb.LeaseRevokeRequest:
		kind = machine.LeaseRevoke
	}
	r.user = user
	return r.apply(kind, marshal(r.t, req)).Err
}

func agentIdentity(node string, services ...string) enroll.Identity {
	return enroll.Identity{Kind: enroll.Agent, Name: node, Roles: []string{"all"}, Services: services}
}

func (r *rig) hostLease(node string, serial uint64, reserved bool) int64 {
	h := keyspace.Host{Number: r.m.Publish().Auth.Identity("agent:" + node).Number}
	return h.LeaseID(serial, reserved)
}

func recordOn(node string) []byte { return fmt.Appendf(nil, `{"node":%q}`, node) }

func txnOfWrites(writes ...proto.Message) *pb.TxnRequest {
	txn := &pb.TxnRequest{}
	for _, w := range writes {
		op := &pb.RequestOp{}
		switch w := w.(type) {
		case *pb.PutRequest:
			op.Request = &pb.RequestOp_RequestPut{RequestPut: w}
		case *pb.DeleteRangeRequest:
			op.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: w}
		case *pb.TxnRequest:
			op.Request = &pb.RequestOp_RequestTxn{RequestTxn: w}
		}
		txn.Success = append(txn.Success, op)
	}
	return txn
}

func TestHostRuleGivesItsReasons(t *testing.T) {
	r := newHostRig(t, agentIdentity("a", "default/web"), agentIdentity("b", "*/*"))
	const a, b, before = "agent:a", "agent:b", 7 // before is a lease from before a enrolled
	leaseA, leaseB := r.hostLease("a", 1, false), r.hostLease("b", 1, false)
	put := func(path string, value []byte, lease int64) *pb.PutRequest {
		return &pb.PutRequest{Key: []byte("/muster/v1/" + path), Value: value, Lease: lease}
	}
	del := func(path string) *pb.DeleteRangeRequest {
		return &pb.DeleteRangeRequest{Key: []byte("/muster/v1/" + path)}
	}
	guarded := txnOfWrites(put("inst/default/web/y", recordOn("a"), leaseA))
	guarded.Compare = []*pb.Compare{{Key: []byte("/muster/v1/inst/default/web/y"), Target: pb.Compare_MOD}}
	for i, step := range []struct {
		user    string
		req     proto.Message
		refusal string
	}{
		{b, &pb.LeaseGrantRequest{ID: leaseA, TTL: 60}, "cannot choose the ID"},
		{"operator", &pb.LeaseGrantRequest{ID: leaseA, TTL: 60}, "permission denied"},
		{a, &pb.LeaseGrantRequest{ID: leaseA, TTL: 60}, ""},
		{b, &pb.LeaseGrantRequest{ID: leaseB, TTL: 60}, ""},
		{a, &pb.LeaseRevokeRequest{ID: leaseB}, "was not granted to node a"},
		{"operator", &pb.LeaseRevokeRequest{ID: leaseB}, "permission denied"},
		{"operator", &pb.PutRequest{Key: []byte("k"), Lease: leaseB}, "permission denied"},

		{b, put("inst/default/web/y", recordOn("b"), leaseB), ""},
		{a, put("inst/default/web/y", recordOn("a"), leaseA), `belongs to node "b"`},
		{a, guarded, ""}, // the comparison fails, as it does for a registrar
		{a, put("health/default/web/y", nil, leaseA), `belongs to node "b"`},
		{a, put("inst/default/web/x", recordOn("b"), leaseA), "enrolled as a"},
		{a, put("inst/default/db/x", recordOn("a"), leaseA), "may register only web"},
		{a, put("inst/default/web/x", recordOn("a"), 0), "a value and a lease"},
		{a, put("health/default/web/x", nil, leaseA), "is not registered"},
		{a, txnOfWrites(machine.OriginSet.MarkPut(&pb.PutRequest{Key: []byte("/muster/"), Lease: leaseA})), "permission denied"},
		{a, &pb.PutRequest{Key: []byte("_muster/waiting/v1/2//muster/v1/inst/default/web/y/n"), Lease: leaseA}, "permission denied"},

		{"operator", &pb.LeaseGrantRequest{ID: before, TTL: 60}, ""},
		{"operator", put("inst/default/web/x", recordOn("a"), before), ""},
		{a, put("health/default/web/x", nil, before), ""},
		{b, &pb.LeaseRevokeRequest{ID: before}, `belongs to node "a"`},
		{a, txnOfWrites(del("inst/default/web/x"), del("health/default/web/x")), ""},
		{a, put("inst/default/web/x", recordOn("a"), before), "request a new lease"},

		{"operator", put("inst/default/db/x", recordOn("a"), before), ""},
		{"operator", put("inst/default/db/y", recordOn("b"), before), ""},
		{a, put("health/default/db/x", nil, leaseA), "may register only web"},
		{a, del("inst/default/db/y"), "may register only web"},
		{a, txnOfWrites(del("inst/default/db/x"), del("health/default/db/x")), ""},
		{a, del("health/default/db/x"), "may register only web"},
		{"operator", del("inst/default/db/y"), ""},

		{a, put("ovr-node/a", nil, leaseA), ""},
		{a, del("ovr-node/a"), ""},
		{"operator", put("ovr-node/a", nil, before), ""},
		{a, del("ovr-node/a"), "ctl node resume a"},
		{a, &pb.LeaseRevokeRequest{ID: before}, "was not granted"},
	} {
		err := r.request(step.user, step.req)
		if step.refusal == "" && err != nil || step.refusal != "" && (!errors.Is(err, auth.ErrPermissionDenied) || !strings.Contains(err.Error(), step.refusal)) {
			t.Fatalf("step %d: %s by %s: got %v, want %q", i, step.req, step.user, err, step.refusal)
		}
	}
}

func TestHostMayStartMaintenanceInAFullStore(t *testing.T) {
	r := newHostRig(t, agentIdentity("a"))
	r.mustApply(machine.SetSettings, machine.Settings{Quota: 1}.Encode())
	if err := r.request("agent:a", &pb.LeaseGrantRequest{ID: r.hostLease("a", 1, false), TTL: 60}); !errors.Is(err, machine.ErrNoSpace) {
		t.Fatalf("ordinary lease: %v", err)
	}
	id := r.hostLease("a", 1, true)
	if err := errors.Join(
		r.request("agent:a", &pb.LeaseGrantRequest{ID: id, TTL: 60}),
		r.request("agent:a", &pb.PutRequest{Key: []byte("/muster/v1/ovr-node/a"), Lease: id}),
	); err != nil {
		t.Fatal(err)
	}
}

func TestEachKindOfIdentityReadsWhatItNeeds(t *testing.T) {
	all := enroll.Rights{Roles: []string{"all"}}
	r := newHostRig(t,
		enroll.Identity{Kind: enroll.Agent, Name: "root"}, agentIdentity("a"), enroll.Identity{Kind: enroll.Member, Name: "m1"},
		enroll.Identity{Kind: enroll.Link, Name: "us", Rights: all}, enroll.Identity{Kind: enroll.Client, Name: "app"},
	)
	v, keys := r.m.Publish(), []string{"/muster/v1/inst/x", "/muster/hosts/root", "/muster/hosts/a", "/app"}
	for user, want := range map[string]int{"agent:root": 2, "agent:a": 4, "member:m1": 0, "link:us": 4, "client:app": 0} {
		p, err := v.Permit(user, r.rev)
		if err != nil || v.Auth.CheckAdmin(user) == nil {
			t.Fatalf("%s is unknown or an administrator: %v", user, err)
		}
		for i, key := range keys {
			if err := p.Read([]byte(key), nil); (err == nil) != (i < want) {
				t.Errorf("%s reads %s: %v", user, key, err)
			}
		}
	}
}

// BenchmarkAuthorizedHealthPut measures a health report of a host with ten instances.
func BenchmarkAuthorizedHealthPut(b *testing.B) {
	for _, user := range []string{"operator", "agent:a"} {
		b.Run(user, func(b *testing.B) {
			r := newHostRig(b, agentIdentity("a", "*/*"))
			r.mustApply(machine.SetSettings, machine.Settings{Quota: -1}.Encode())
			id := r.hostLease("a", 1, false)
			err := r.request("agent:a", &pb.LeaseGrantRequest{ID: id, TTL: 60})
			for i := range 10 {
				err = errors.Join(err, r.request("agent:a", &pb.PutRequest{Key: fmt.Appendf(nil, "/muster/v1/inst/default/web/%d", i), Value: recordOn("a"), Lease: id}))
			}
			if err != nil {
				b.Fatal(err)
			}
			body := marshal(b, &pb.PutRequest{Key: []byte("/muster/v1/health/default/web/0"), Lease: id})
			r.user = user
			b.ReportAllocs()
			for b.Loop() {
				r.mustApply(machine.Put, body)
				r.m.TakeEvents()
			}
		})
	}
}

func TestOtherKeysOnAHostsOwnLeaseStopItsWritesOnlyBelowLevel4(t *testing.T) {
	r := newHostRig(t, agentIdentity("a", "default/web"))
	id := r.hostLease("a", 1, false)
	put := func(user, path string) error {
		return r.request(user, &pb.PutRequest{Key: []byte("/muster/v1/inst/default/" + path), Value: recordOn("a"), Lease: id})
	}
	if err := errors.Join(r.request("agent:a", &pb.LeaseGrantRequest{ID: id, TTL: 60}), put(auth.Root, "db/x")); err != nil {
		t.Fatal(err)
	}
	if err := put("agent:a", "web/x"); !errors.Is(err, auth.ErrPermissionDenied) {
		t.Errorf("at level 3: got %v", err)
	}
	r.mustApply(machine.RaiseLevel, machine.EncodeRaiseLevel(4))
	if err := put("agent:a", "web/x"); err != nil {
		t.Errorf("at level 4: got %v", err)
	}
	if err := put("agent:a", "db/x"); !errors.Is(err, auth.ErrPermissionDenied) {
		t.Errorf("a service that the host may not register: got %v", err)
	}
	if err := r.request("agent:a", &pb.LeaseRevokeRequest{ID: id}); !errors.Is(err, auth.ErrPermissionDenied) {
		t.Errorf("revoking the lease: got %v", err)
	}
}
