package machine_test

import (
	"errors"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/testutil/must"
)

func TestAUnixUserHasOnlyItsOwnGrant(t *testing.T) {
	r := newHostRig(t, agentIdentity("a", "*/*"))
	r.mustApply(machine.RaiseLevel, machine.EncodeRaiseLevel(machine.UnixUsersSince))
	r.user = auth.Root
	for _, name := range []string{"jobs", "common"} {
		p := enroll.Permission{Type: 2, Key: []byte(name + "/"), End: []byte(name + "0")}
		must.Do(t, r.enrollment(auth.Change{SetRole: &enroll.Role{Name: name, Permissions: []enroll.Permission{p}}}))
	}
	r.joinGroup("a", enroll.Rights{Roles: []string{"all"}, LocalRoles: []string{"common"}, UnixUsers: []enroll.UnixUser{
		{Name: "www", Services: []string{"default/web"}},
		{Name: "pay", Services: []string{"default/pay"}},
		{Name: "cron", Roles: []string{"jobs"}},
	}})

	const www, pay, cron, wwws, pays = "local:a:www", "local:a:pay", "local:a:cron", 7, 8
	const allowed, denied = "", "permission denied"
	agents := r.hostLease("a", 1, false)
	put := func(key string, lease int64) proto.Message {
		return &pb.PutRequest{Key: []byte(key), Value: recordOn("a"), Lease: lease}
	}
	for i, step := range []struct {
		user string
		req  proto.Message
		want string
	}{
		{"agent:a", &pb.LeaseGrantRequest{ID: agents, TTL: 60}, allowed},
		{www, &pb.LeaseGrantRequest{ID: wwws, TTL: 60}, allowed},
		{pay, &pb.LeaseGrantRequest{ID: pays, TTL: 60}, allowed},
		{www, put("/muster/v1/inst/default/web/x", wwws), allowed},
		{www, put("/muster/v1/health/default/web/x", wwws), allowed},
		{www, put("/muster/v1/held/default/web/x/7", wwws), allowed},
		{pay, put("/muster/v1/inst/default/pay/x", pays), allowed},
		{cron, put("jobs/k", 0), allowed},
		{www + ":shared", put("common/k", 0), allowed},

		{www, put("common/k", 0), denied},
		{www, put("jobs/k", 0), denied},
		{www, put("/muster/v1/svc/default/web", 0), denied},
		{www, put("/muster/v1/ovr-node/a", wwws), denied},
		{www, put("/muster/hosts/a", 0), denied},
		{www, &pb.LeaseRevokeRequest{ID: agents}, denied},
		{"local:a:root:shared", put("common/k", 0), denied},
		{"local:a:root", &pb.LeaseGrantRequest{ID: 9, TTL: 60}, denied},

		{pay, put("/muster/v1/health/default/web/x", pays), denied},
		{pay, &pb.DeleteRangeRequest{Key: []byte("/muster/v1/inst/default/web/x")}, denied},
		{pay, put("/muster/v1/inst/default/pay/y", wwws), denied},
		{pay, &pb.LeaseRevokeRequest{ID: wwws}, denied},
		{cron, put("jobs/k", wwws), denied},

		{
			www, put("/muster/v1/inst/shop/db/x", wwws),
			"www on a may not register db.shop: run 'muster ctl host-group grant a --services db.shop --unix-user www'",
		},
		{www, put("/muster/v1/inst/default/pay/y", wwws), "grant a --services pay --unix-user www'"},
		{
			cron, &pb.TxnRequest{Compare: []*pb.Compare{{Key: []byte("/muster/v1/inst/default/db/x")}}},
			"grant a --services db --unix-user cron'",
		},
		{"local:a", put("/muster/v1/inst/default/db/x", 0), "grant a --local-role ROLE --services db'"},
		{"local:a", put("/muster/v1/inst/default/web/y", 0), "grant a --local-role ROLE'"},
	} {
		err := r.request(step.user, step.req)
		isRefusal := errors.Is(err, auth.ErrPermissionDenied) && strings.Contains(err.Error(), step.want)
		if (step.want == allowed && err != nil) || (step.want != allowed && !isRefusal) {
			t.Errorf("step %d: %s: %v: got %v, want %q", i, step.user, step.req, err, step.want)
		}
	}

	for user, hasService := range map[string]bool{www: true, cron: false} {
		p := must.Get(r.m.Publish().Permit(user, r.rev))
		if mayRead := p.Read([]byte("/muster/v1/svc/default/pay"), nil) == nil; mayRead != hasService {
			t.Errorf("%s may look up services: %t", user, mayRead)
		}
		if p.Read([]byte("common/k"), nil) == nil || p.WriteLease(pays) == nil {
			t.Errorf("%s may read another's key, or renew another's lease", user)
		}
	}

	r.user = auth.Root
	must.Do(t, r.enrollment(auth.Change{Revoke: "agent:a"}))
	if err := r.request(cron, put("jobs/k", 0)); !errors.Is(err, auth.ErrPermissionDenied) {
		t.Errorf("a write after the host was revoked: %v", err)
	}
}
