package simtest

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// In runs with users, clients also create and redeem tokens, and revoke identities. They share a few
// names, so that they keep taking them from each other. The identities write eve's keys. From
// feature level 4, hosts may be in a group and be ephemeral, and their local programs write too.

var (
	enrolledKinds = [...]enroll.Kind{enroll.Agent, enroll.Client}
	enrolledNames = [...]string{"a", "b"}
)

// enrollmentOp changes the enrollment tables, or writes as an identity.
func (c *client) enrollmentOp(m *member, value string) {
	rng, s := c.w.rng, m.n.View().Auth
	kind, name := enrolledKinds[rng.IntN(len(enrolledKinds))], enrolledNames[rng.IntN(len(enrolledNames))]
	user, key := enroll.User(kind, name), enroll.Sum([]byte(value))
	if id := s.Identity(user); id != nil && c.w.chance(0.3) {
		key = id.Key
	}
	if m.n.View().Level >= machine.RightsSince && c.w.chance(0.2) {
		c.rightsOp(m, user)
		return
	}
	var change auth.Change
	grouped := m.n.View().Level >= machine.HostGroupsSince
	if grouped && c.w.chance(0.4) {
		c.hostOp(m, name, value)
		return
	}
	switch x, grants := rng.IntN(21), s.Grants(); {
	case x < 4 || len(grants) == 0:
		g := enroll.Grant{
			ID: fmt.Sprintf("%04x%08x", c.ops, c.id), Secret: key, Kind: kind, Uses: 1 + rng.IntN(3),
			Roles: []string{evesRole},
		}
		if c.w.chance(0.5) {
			g.Name = name
		}
		if grouped && kind == enroll.Agent {
			g.Ephemeral = time.Duration(rng.IntN(4)) * time.Second
			if s.Group(hostGroup) != nil {
				g.Group, g.Roles = hostGroup, nil
			}
		}
		change.CreateToken = &auth.NewToken{Grant: g, TTL: c.w.between(time.Second, 20*time.Second)}
	case x < 5:
		change.RevokeToken = grants[rng.IntN(len(grants))].ID
	case x < 12:
		g := grants[len(grants)-1-rng.IntN(min(len(grants), 4))]
		change.Redeem = &auth.Redemption{Token: g.ID, Secret: g.Secret, Kind: g.Kind, Name: name, Key: key}
	case x < 14:
		change.Revoke = user
	case x < 15:
		change.Add = &enroll.Identity{Kind: kind, Name: name, Key: key}
	case x < 16:
		change.Report = &auth.Report{User: user, Key: key, Generation: rng.Uint64N(3), NotAfter: m.wall()}
	case x < 17:
		change.SetTrust = nextTrust(s.Trust(), []byte(value))
		change.SetTrust.Reset = rng.IntN(4) == 0
	case x == 20:
		public := sha256.Sum256([]byte{byte(rng.IntN(8))})
		change.AddLoginKey = auth.NewLoginKey(public[:])
	default:
		c.putAs(m, user, s.Revision, value)
		return
	}
	c.proposeChange(m, &change)
}

func (c *client) proposeChange(m *member, change *auth.Change) {
	c.call(m, "enrollment", "", func(id uint64) { m.proposeEncoded(id, machine.Enrollment, change.Encode()) }, func(outcome, bool) {})
}

// nextTrust returns a change that replaces the CAs. If old is stale, all members must refuse it.
func nextTrust(old *enroll.Trust, ca []byte) *auth.TrustChange {
	var previous uint64
	if old != nil {
		previous = old.Generation
	}
	return &auth.TrustChange{Previous: previous, Trust: enroll.Trust{
		Generation: previous + 1, Current: enroll.Authority{Client: ca, Peer: ca}, Lineage: [][]byte{ca}, Lifetime: int64(time.Hour),
	}}
}

// changeEnrollment applies an Enrollment command to the specification, and also to the auth state
// that the oracle checks permissions with.
func (t *oracle) changeEnrollment(w *World, c machine.Command) answer {
	want := t.enrollment.Apply(t.accounts(), c.Body, c.User, c.Time)
	if next, err := t.users.ApplyChange(c.Body, c.User, c.Time, 0); err == nil {
		if raised := next.Revision != t.users.Revision; raised != want.RaisesRevision {
			w.fail("%s raised the auth revision: %t, want %t", c.Body[1:], raised, want.RaisesRevision)
		}
		t.users = next
		t.copyFreed()
	}
	if want.Refusal != "" {
		w.stats.Seen["enrollment refused"]++
		return answer{err: &enroll.Refusal{Code: enroll.Code(want.Refusal), Message: want.Refusal}}
	}
	w.stats.Seen["enrollment accepted"]++
	return answer{resp: &pb.AuthEnableResponse{}} // any message with only a header
}

// sameRefusal reports whether got is a refusal with the code of want.
func sameRefusal(got error, want *enroll.Refusal) bool {
	r, ok := errors.AsType[*enroll.Refusal](got)
	return ok && r.Code == want.Code
}

// compareEnrollment compares a member's enrollment tables with the specification. Both must have
// applied the log up to the same index.
func (t *oracle) compareEnrollment(w *World, m *member) {
	if !w.opts.users {
		return
	}
	s := m.n.View().Auth
	if err := t.enrollment.Compare(s.Identities(), s.Grants(), s.Groups(), s.Trust()); err != nil {
		w.fail("%s after index %d: %v", m.name, m.n.View().Index, err)
	}
	for _, id := range s.Identities() {
		if id.Freed != 0 && m.n.View().HoldsLease(id) {
			w.fail("%s after index %d: the name of %s is free, although it holds a lease", m.name, m.n.View().Index, id.User())
		}
	}
	if got, want := fmt.Sprint(s.LoginKeys()), fmt.Sprint(t.enrollment.LoginKeys()); got != want {
		w.fail("%s after index %d: the login keys are %s, want %s", m.name, m.n.View().Index, got, want)
	}
}
