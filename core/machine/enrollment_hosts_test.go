package machine_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/testutil/must"
)

// joinGroup puts a host into a new group that has its name.
func (r *rig) joinGroup(node string, rights enroll.Rights) {
	r.t.Helper()
	r.user = auth.Root
	r.mustApply(machine.Enrollment, (&auth.Change{Group: &enroll.GroupChange{Name: node, Create: true, Grant: rights, Hosts: []string{node}}}).Encode())
}

func TestLocalProgramsNeedARoleAndNeverGetTheAgentsRights(t *testing.T) {
	r := newHostRig(t, agentIdentity("a", "*/*"))
	r.user = auth.Root
	r.mustApply(machine.AuthChange, marshal(t, &pb.InternalRaftRequest{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "app"}}))
	for _, prefix := range []string{"app/", "/muster/v1/inst/default/web/", "/muster/v1/inst/default/db/"} {
		p := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte(prefix), RangeEnd: []byte(strings.TrimSuffix(prefix, "/") + "0")}
		r.mustApply(machine.AuthChange, marshal(t, &pb.InternalRaftRequest{AuthRoleGrantPermission: &pb.AuthRoleGrantPermissionRequest{Name: "app", Perm: p}}))
	}
	r.joinGroup("a", enroll.Rights{Roles: []string{"all"}, Services: []string{"default/pay", "default/web"}, LocalRoles: []string{"app"}})
	const agent, local, own, foreign = "agent:a", "local:a", 7, 8
	agents := r.hostLease("a", 1, false)
	put := func(key string, lease int64) *pb.PutRequest {
		return &pb.PutRequest{Key: []byte(key), Value: recordOn("a"), Lease: lease}
	}
	for i, step := range []struct {
		user    string
		req     proto.Message
		allowed bool
	}{
		{agent, &pb.LeaseGrantRequest{ID: agents, TTL: 60}, true},
		{agent, put("/muster/v1/inst/default/pay/x", agents), true},
		{auth.Root, &pb.LeaseGrantRequest{ID: foreign, TTL: 60}, true},
		{auth.Root, put("/muster/v1/inst/default/pay/y", foreign), true},
		{local, &pb.LeaseGrantRequest{ID: own, TTL: 60}, true},
		{local, put("app/k", own), true},
		{local, put("/muster/v1/inst/default/web/x", own), true},
		{local, put("/muster/consul/locks/app/k", 0), true},
		{local, put("other/k", 0), false},
		{local, put("/muster/hosts/a", 0), false},
		{local, put("/muster/v1/inst/default/db/x", own), false},  // the host may not register it
		{local, put("/muster/v1/inst/default/pay/z", own), false}, // no local role grants it
		{local, &pb.DeleteRangeRequest{Key: []byte("/muster/v1/inst/default/pay/x")}, false},
		{local, &pb.LeaseGrantRequest{ID: agents + 1, TTL: 60}, false},
		{local, &pb.LeaseRevokeRequest{ID: agents}, false},
		{local, &pb.LeaseRevokeRequest{ID: foreign}, false},
		{local, &pb.LeaseRevokeRequest{ID: own}, true},
	} {
		if err := r.request(step.user, step.req); step.allowed && err != nil || !step.allowed && !errors.Is(err, auth.ErrPermissionDenied) {
			t.Errorf("step %d: %s: %v: got %v, want allowed = %t", i, step.user, step.req, err, step.allowed)
		}
	}
	p, err := r.m.Publish().Permit(local, r.rev)
	if err != nil || p.Read([]byte("app/k"), nil) != nil || p.Read([]byte("/muster/v1/inst/default/pay/x"), nil) == nil {
		t.Errorf("local programs do not read exactly what their role grants: %v", err)
	}
	r.user = auth.Root
	must.Do(t, r.enrollment(auth.Change{Revoke: agent}))
	if err := r.request(local, put("app/k", 0)); !errors.Is(err, auth.ErrPermissionDenied) {
		t.Errorf("a write after the host was revoked: %v", err)
	}
}

func TestAnEphemeralNameIsFreeOnlyWithoutALease(t *testing.T) {
	r := newEnrolledRig(t)
	token := newToken("ee", 9)
	token.CreateToken.Grant.Ephemeral = time.Minute
	must.Do(t, r.enrollment(token), r.enrollment(redeem("ee", "e")))
	const user = "agent:e"
	first, second := r.hostLease("e", 1, false), r.hostLease("e", 2, false)
	free := func() error {
		r.user = ""
		return r.enrollment(auth.Change{Free: &auth.HostKey{User: user, Key: redeem("ee", "e").Redeem.Key}})
	}
	request := func(by string, req proto.Message) func() error { return func() error { return r.request(by, req) } }
	for i, step := range []struct {
		do    func() error
		freed bool
	}{
		{request(user, &pb.LeaseGrantRequest{ID: first, TTL: 60}), false},
		{free, false},
		{request(user, &pb.LeaseGrantRequest{ID: second, TTL: 60}), false},
		{request(user, &pb.LeaseRevokeRequest{ID: first}), false},
		{request(user, &pb.LeaseRevokeRequest{ID: second}), true},
		{request(user, &pb.LeaseGrantRequest{ID: first, TTL: 60}), false},
		{request(auth.Root, &pb.LeaseRevokeRequest{ID: first}), false},
		{free, true},
		{request(user, &pb.LeaseGrantRequest{ID: first, TTL: 60}), false},
		{request(user, &pb.PutRequest{Key: []byte("/muster/v1/ovr-node/e"), Lease: first}), false},
		{free, true},
	} {
		err := step.do()
		if id := r.m.Publish().Auth.Identity(user); err != nil || (id.Freed != 0) != step.freed {
			t.Fatalf("step %d: got %v and %+v, want freed = %t", i, err, id, step.freed)
		}
	}
}
