package simtest

import (
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
)

const hostGroup = "g"

// hostOp changes the host group, or acts as a host, as its local programs, or as a leader that finds
// the host gone. The member's view may be stale, so the operations race with each other.
func (c *client) hostOp(m *member, node, value string) {
	rng, s := c.w.rng, m.n.View().Auth
	user, eves := enroll.User(enroll.Agent, node), enroll.Rights{Roles: []string{evesRole}, LocalRoles: []string{evesRole}}
	id, local := s.Identity(user), enroll.Local{Node: node}
	if m.n.View().Level >= machine.UnixUsersSince && c.w.chance(0.5) {
		local.UnixUser, local.Shared = "www", c.w.chance(0.5)
		grant := enroll.UnixUser{Name: local.UnixUser, Services: []string{"default/web"}}
		if c.w.chance(0.5) {
			grant.Roles = eves.Roles
		}
		eves = enroll.Rights{UnixUsers: []enroll.UnixUser{grant}}
	}
	switch x := rng.IntN(12); {
	case id == nil || id.Ephemeral == 0 && x < 4:
		host := enroll.Identity{Kind: enroll.Agent, Name: node, Key: enroll.Sum([]byte(value)), Ephemeral: time.Second}
		c.proposeChange(m, &auth.Change{Add: &host})
	case x < 3:
		changes := []enroll.GroupChange{{Create: true, Grant: eves}, {Grant: eves}, {Withdraw: eves}, {Hosts: []string{node}}, {Delete: true}}
		change := changes[rng.IntN(len(changes))]
		change.Name = hostGroup
		c.proposeChange(m, &auth.Change{Group: &change})
	case x < 4:
		c.putAs(m, local.User(), s.Revision, value)
	case x < 6:
		c.proposeChange(m, &auth.Change{Free: &auth.HostKey{User: user, Key: id.Key}})
	case x < 7:
		c.proposeChange(m, &auth.Change{Forget: &auth.HostKey{User: user, Key: id.Key}})
	default:
		lease := (&keyspace.Host{Number: id.Number}).LeaseID(rng.Uint64N(5)/4, false)
		kind, req := machine.LeaseGrant, proto.Message(&pb.LeaseGrantRequest{ID: lease, TTL: 2})
		if _, exists := m.n.View().Leases.Lookup(lease); exists {
			kind, req = machine.LeaseRevoke, &pb.LeaseRevokeRequest{ID: lease}
		}
		c.call(m, "lease of "+user, "", func(id uint64) {
			m.submitCommand(&machine.Command{Kind: kind, ID: id, Member: m.id, User: user, AuthRevision: s.Revision, Body: c.w.oracle.submit(commandID{m.id, id}, req)})
		}, func(outcome, bool) {})
	}
}

// applyHostLease answers a host's request for a lease, or to revoke one. It returns false for any
// other request.
func (t *oracle) applyHostLease(w *World, by machine.Command, req proto.Message) (answer, bool) {
	r, ok := req.(interface{ GetID() int64 })
	if kind, _, _ := enroll.ParseUser(by.User); !ok || kind != enroll.Agent {
		return answer{}, false
	}
	own := t.enrollment.OwnsLease(by.User, r.GetID())
	if _, exists := t.spec.Lease(r.GetID()); t.users.Enabled && !own && (exists || by.Kind == machine.LeaseGrant) {
		return answer{err: withUser(by, auth.ErrPermissionDenied)}, true
	}
	resp, err := t.spec.Apply(req)
	if err == nil && own {
		t.enrollment.FollowLease(by.User, t.spec.RunningLeases(), by.Time)
		if t.enrollment.Freed(by.User) != 0 {
			w.stats.Seen["ephemeral host left"]++
		}
		t.copyFreed()
	}
	return answer{resp, err}, true
}

// copyFreed marks the names that the specification has freed in the oracle's auth state, which knows
// no leases.
func (t *oracle) copyFreed() {
	for _, node := range enrolledNames {
		user := enroll.User(enroll.Agent, node)
		t.users = t.users.WithFreed(user, t.enrollment.Freed(user))
	}
}
