package simtest

import (
	"cmp"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/spec"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// rightsOp makes one of the changes of feature level 5.
func (c *client) rightsOp(m *member, user string) {
	rng, grants := c.w.rng, m.n.View().Auth.Grants()
	role := []string{evesRole, auth.Root}[rng.IntN(2)]
	switch x := rng.IntN(6); {
	case x == 0 && len(grants) > 0:
		r := enroll.Reinstatement{Token: grants[rng.IntN(len(grants))].ID}
		r.TTL = time.Duration(rng.IntN(3)) * time.Second
		c.proposeChange(m, &auth.Change{Reinstate: &r})
	case x == 1:
		p := enroll.Permission{Type: int32(authpb.Permission_READWRITE), Key: []byte(evesKeys[rng.IntN(len(evesKeys))])}
		c.proposeChange(m, &auth.Change{SetRole: &enroll.Role{Name: role, Permissions: []enroll.Permission{p}}})
	case x == 2:
		g := enroll.GroupChange{Name: hostGroup, Create: true, Replace: true}
		g.Grant.Roles = []string{role}
		c.proposeChange(m, &auth.Change{Group: &g})
	default:
		r := &pb.InternalRaftRequest{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: user, Role: role}}
		if c.w.chance(0.5) {
			r = &pb.InternalRaftRequest{AuthUserRevokeRole: &pb.AuthUserRevokeRoleRequest{Name: user, Role: role}}
		}
		c.call(m, "change users", "", func(id uint64) { m.propose(id, machine.AuthChange, r) }, func(outcome, bool) {})
	}
}

// changeRole applies r to the specification, if it changes the roles of an identity.
func (t *oracle) changeRole(r *pb.InternalRaftRequest, now int64) {
	grant, revoke := r.AuthUserGrantRole, r.AuthUserRevokeRole
	user, role := cmp.Or(grant.GetUser(), revoke.GetName()), cmp.Or(grant.GetRole(), revoke.GetRole())
	t.enrollment.ChangeRole(t.accounts(), user, role, grant != nil, now)
}

func (t *oracle) accounts() spec.Accounts {
	a := spec.NewAccounts(t.users.Enabled, t.users.Users(), t.users.Roles())
	a.Leases = t.spec.RunningLeases()
	return a
}
