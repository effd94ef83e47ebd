package replay_test

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/replay"
	"github.com/musterhq/muster/core/archive/replay/replaytest"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/testutil/must"
)

// An enrolledHistory is the archive of a cluster with identities and a shared token. Its moment is
// the one to restore.
type enrolledHistory struct {
	*replaytest.History
	t             *testing.T
	first         string // the timeline of moment
	moment        *machine.View
	shared        string
	tokens, forks int
}

func newEnrolledHistory(t *testing.T) *enrolledHistory {
	h, ca := &enrolledHistory{History: replaytest.New(t), t: t}, []byte("ca")
	for _, r := range []*pb.InternalRaftRequest{
		{AuthUserAdd: &pb.AuthUserAddRequest{Name: auth.Root, Options: &authpb.UserAddOptions{NoPassword: true}}},
		{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: auth.Root, Role: auth.Root}},
		{AuthEnable: &pb.AuthEnableRequest{}},
	} {
		h.Entry(replaytest.Command(machine.AuthChange, r))
	}
	trust := enroll.Trust{
		Generation: 1, Current: enroll.Authority{Client: ca, Peer: ca}, Lineage: [][]byte{ca}, Lifetime: 1,
	}
	h.byMember("", auth.Change{SetTrust: &auth.TrustChange{Trust: trust}})
	h.add("member:m2", "1")
	h.byMember("", auth.Change{Report: &auth.Report{
		User: "member:m2", Key: keyOf("member:m2", "1"), Generation: 1, NotAfter: 1,
	}})
	h.add("client:admin-on-m2", "1")
	h.add("client:admin", "1")
	for _, user := range []string{"client:anne", "agent:h1", "link:eu", "member:m4", "client:bob"} {
		h.enroll(user, "1")
	}
	h.revoke("client:bob")
	h.enroll("client:bob", "2")
	h.shared = h.token(enroll.Grant{Kind: enroll.Agent, Uses: 9, Ephemeral: time.Minute})
	h.redeem(h.shared, "agent:spot", "1")
	h.Base()
	h.Pending = nil
	h.put()
	h.first, h.moment = h.Timeline, h.Machine.Publish()
	return h
}

func keyOf(user, version string) enroll.Digest { return enroll.Sum([]byte(user + version)) }

func (h *enrolledHistory) put() {
	put := replaytest.Put("k", "v")
	put.User, put.AuthRevision = auth.Root, h.Machine.Publish().Auth.Revision
	h.Entry(put)
}

// apply applies a change, which must have an effect.
func (h *enrolledHistory) apply(user string, revision uint64, c auth.Change) {
	h.t.Helper()
	before := h.Machine.Publish().Auth
	h.Entry(machine.Command{Kind: machine.Enrollment, Body: c.Encode(), User: user, AuthRevision: revision})
	if h.Machine.Publish().Auth == before {
		_, err := before.ApplyChange(c.Encode(), user, h.Now.UnixNano(), 1)
		h.t.Fatalf("%s had no effect: %v", c.Encode()[1:], err)
	}
}

func (h *enrolledHistory) byMember(user string, c auth.Change) { h.apply(user, 0, c) }

func (h *enrolledHistory) byOperator(c auth.Change) {
	h.apply(auth.Root, h.Machine.Publish().Auth.Revision, c)
}

func (h *enrolledHistory) revoke(user string) { h.byOperator(auth.Change{Revoke: user}) }

func (h *enrolledHistory) add(user, version string) {
	kind, name, _ := enroll.ParseUser(user)
	h.byMember("", auth.Change{Add: &enroll.Identity{Kind: kind, Name: name, Key: keyOf(user, version)}})
}

func (h *enrolledHistory) token(g enroll.Grant) string {
	h.tokens++
	g.ID, g.Secret = fmt.Sprintf("%04x", h.tokens), enroll.Sum(nil)
	if g.Kind == enroll.Agent {
		g.Services = []string{"*/*"}
	}
	h.byOperator(auth.Change{CreateToken: &auth.NewToken{Grant: g, TTL: time.Hour}})
	return g.ID
}

func (h *enrolledHistory) redeem(token, user, version string) {
	kind, name, _ := enroll.ParseUser(user)
	h.byMember("", auth.Change{Redeem: &auth.Redemption{
		Token: token, Secret: enroll.Sum(nil), Kind: kind, Name: name, Key: keyOf(user, version),
	}})
}

func (h *enrolledHistory) enroll(user, version string) {
	kind, name, _ := enroll.ParseUser(user)
	h.redeem(h.token(enroll.Grant{Kind: kind, Name: name, Uses: 1}), user, version)
}

// replaceAdmins does what --new-admin-profile does, without and with --join-enroll.
func (h *enrolledHistory) replaceAdmins() {
	h.add("client:admin", "2")
	h.add("client:admin-on-m2", "2")
}

// removeMemberAndExpireHost ends identities without an operator's revocation.
func (h *enrolledHistory) removeMemberAndExpireHost() {
	h.byMember(auth.Root, auth.Change{Revoke: "client:admin-on-m2"})
	h.byMember("", auth.Change{Revoke: "member:m2"})
	spot := &auth.HostKey{User: "agent:spot", Key: keyOf("agent:spot", "1")}
	h.byMember("", auth.Change{Free: spot})
	h.byMember("", auth.Change{Forget: spot})
	h.redeem(h.shared, "agent:spot", "2")
}

// refusedCommands logs revocations by a client without the root role, and an enrollment with a
// wrong secret.
func (h *enrolledHistory) refusedCommands() {
	token := h.token(enroll.Grant{Kind: enroll.Client, Name: "anne", Uses: 1})
	wrong := &auth.Redemption{
		Token: token, Secret: keyOf("wrong", ""), Kind: enroll.Client, Name: "anne", Key: keyOf("client:anne", "2"),
	}
	for _, c := range []auth.Change{{Revoke: "agent:h1"}, {RevokeToken: h.shared}, {Redeem: wrong}} {
		h.Entry(machine.Command{Kind: machine.Enrollment, Body: c.Encode(), User: "client:bob", AuthRevision: 1})
	}
}

// inGap runs change while no runner archives the log.
func (h *enrolledHistory) inGap(change func()) {
	h.Segment()
	change()
	h.NewTimeline()
	h.Base()
}

// fork continues with a cluster of the given lineage that is restored from the moment. The caller
// must store its first base.
func (h *enrolledHistory) fork(lineage uint64) {
	if len(h.Pending) > 0 {
		h.Segment()
	}
	source := buckets(must.Get(h.moment.Buckets()))
	member := membership.Member{ID: 2, Name: "b", PeerURLs: []string{"http://b:1"}}
	h.Machine = must.Get(machine.RestoreAsNewCluster(machine.Config{}, source, 1000, true, member))
	h.forks++
	h.Timeline = archive.TimelineName(h.Now, historyid.ID{Lineage: lineage, History: uint64(1 + h.forks)}, 0)
	h.put()
	h.Pending = nil
}

type buckets []machine.Bucket

func (list buckets) Each(name string, fn func(key, value []byte) error) error {
	for _, b := range list {
		if b.Name != name {
			continue
		}
		for key, value := range b.Pairs {
			if err := fn(key, value); err != nil {
				return err
			}
		}
	}
	return nil
}

func TestARestoreRepeatsTheLaterRevocations(t *testing.T) {
	for name, c := range map[string]struct {
		later func(h *enrolledHistory)
		want  string // "shared" stands for that token, and * marks a replaced key
		note  string
	}{
		"nothing later": {later: func(*enrolledHistory) {}},
		"every kind": {
			want: "client:anne agent:h1 link:eu member:m4 client:admin-on-m2 shared",
			later: func(h *enrolledHistory) {
				for _, user := range []string{"client:anne", "agent:h1", "link:eu", "member:m4", "client:admin-on-m2"} {
					h.revoke(user)
				}
				h.byOperator(auth.Change{RevokeToken: h.shared})
			},
		},
		"a name that enrolled again": {want: "client:anne", later: func(h *enrolledHistory) {
			h.revoke("client:anne")
			h.enroll("client:anne", "2")
		}},
		"a replaced client": {want: "client:anne*", later: func(h *enrolledHistory) { h.enroll("client:anne", "2") }},
		"a client replaced in a gap": {want: "client:anne*", later: func(h *enrolledHistory) {
			h.inGap(func() { h.enroll("client:anne", "2") })
		}},
		"a client replaced after a restore": {want: "client:anne*", later: func(h *enrolledHistory) {
			h.fork(1)
			h.Base()
			h.enroll("client:anne", "2")
		}},
		"new admin profiles": {want: "client:admin* client:admin-on-m2*", later: (*enrolledHistory).replaceAdmins},
		"new admin profiles in a gap": {want: "client:admin* client:admin-on-m2*", later: func(h *enrolledHistory) {
			h.inGap(func() {
				h.replaceAdmins()
				h.removeMemberAndExpireHost()
			})
		}},
		"a token for the same key, and members' new keys": {later: func(h *enrolledHistory) {
			h.enroll("client:anne", "1")
			h.add("member:m2", "2")
			h.enroll("member:m4", "2")
		}},
		"refused commands": {later: (*enrolledHistory).refusedCommands},
		"refused commands after a gap and a restore": {later: func(h *enrolledHistory) {
			h.inGap(h.put)
			h.refusedCommands()
			h.fork(1)
			h.Base()
			h.refusedCommands()
		}},
		"a revocation by a later administrator": {want: "client:anne", later: func(h *enrolledHistory) {
			root := enroll.Rights{Roles: []string{auth.Root}}
			h.redeem(h.token(enroll.Grant{Kind: enroll.Client, Uses: 1, Rights: root}), "client:carl", "1")
			h.apply("client:carl", h.Machine.Publish().Auth.Revision, auth.Change{Revoke: "client:anne"})
		}},
		"a name that enrolled only later": {later: func(h *enrolledHistory) {
			h.enroll("client:carl", "1")
			h.revoke("client:carl")
		}},
		"a record that the cluster has forgotten": {want: "client:anne agent:h1", later: func(h *enrolledHistory) {
			h.revoke("client:anne")
			h.Now = h.Now.Add(100 * 24 * time.Hour)
			h.revoke("agent:h1")
		}},
		"a removal, an expiry and a replacement": {later: func(h *enrolledHistory) {
			h.removeMemberAndExpireHost()
			h.enroll("agent:h1", "2")
			h.inGap(h.put)
		}},
		"a removal and an expiry in a gap": {later: func(h *enrolledHistory) { h.inGap(h.removeMemberAndExpireHost) }},
		"in and after a gap": {want: "client:anne shared agent:h1* link:eu", later: func(h *enrolledHistory) {
			h.inGap(func() {
				h.revoke("client:anne")
				h.byOperator(auth.Change{RevokeToken: h.shared})
				h.revoke("agent:h1")
				h.enroll("agent:h1", "2")
			})
			h.revoke("link:eu")
		}},
		"after restores": {want: "client:anne agent:h1 link:eu", later: func(h *enrolledHistory) {
			h.revoke("client:anne")
			h.fork(1)
			h.revoke("agent:h1")
			h.Base()
			h.fork(1)
			h.Base()
			h.revoke("link:eu")
		}},
		"a new admin profile after a restore": {want: "client:admin*", later: func(h *enrolledHistory) {
			h.fork(1)
			h.add("client:admin", "2")
			h.Base()
		}},
		"another cluster": {later: func(h *enrolledHistory) {
			h.fork(2)
			h.Base()
			h.revoke("client:anne")
		}},
		"a timeline without a base": {want: "client:anne", later: func(h *enrolledHistory) {
			h.fork(1)
			h.revoke("client:anne")
		}},
		"after damage": {want: "agent:h1", note: "later revocations may be missing", later: func(h *enrolledHistory) {
			h.put()
			h.Segment()
			h.put()
			h.Segment()
			h.revoke("client:anne")
			h.Damage(h.Segment().Name())
			h.revoke("agent:h1")
		}},
		"a lost segment": {want: "agent:h1", note: "later revocations may be missing", later: func(h *enrolledHistory) {
			h.put()
			h.Segment()
			h.revoke("client:anne")
			h.Remove(h.Segment().Name())
			h.revoke("agent:h1")
		}},
		"a lost segment before a base": {want: "client:anne", later: func(h *enrolledHistory) {
			h.put()
			h.Segment()
			h.revoke("client:anne")
			h.Remove(h.Segment().Name())
			h.put()
			h.Base()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newEnrolledHistory(t)
			c.later(h)
			h.put()
			h.Segment()

			at := moment.Moment{Revision: h.moment.KV.Rev()}
			res := must.Get(replay.Restore(t.Context(), h.Vault, at, replay.Options{Timeline: h.first}))
			var notes string
			out, err := replay.RepeatRevocations(t.Context(), h.Vault, res, time.Time{}, func(p replay.Progress) {
				notes += p.Note
			})
			must.Do(t, err)
			view, repeated := out.View, out.Repeated
			var named, marked []string
			for _, r := range repeated {
				named = append(named, cmp.Or(r.User, strings.Replace(r.Token, h.shared, "shared", 1)))
				marked = append(marked, named[len(named)-1]+map[bool]string{true: "*"}[r.Replaced])
			}
			if got := strings.Join(marked, " "); got != c.want {
				t.Errorf("repeated %q, want %q", got, c.want)
			}
			for _, id := range h.moment.Auth.Identities() {
				if got := view.Auth.Admits(id.User(), id.Key); got == slices.Contains(named, id.User()) {
					t.Errorf("%s: admitted = %t after repeating %q", id.User(), got, named)
				}
			}
			if g := view.Auth.Grant(h.shared); (g == nil || g.Revoked != 0) != (slices.Contains(named, "shared") ||
				strings.Contains(name, "forgotten")) {
				t.Errorf("the shared token is %+v after repeating %q", g, named)
			}
			if (notes == "") != (c.note == "") || !strings.Contains(notes, c.note) {
				t.Errorf("got the notes %q, want %q", notes, c.note)
			}
		})
	}
}

func TestRevocationsFromBeforeTheMomentAreNotRepeated(t *testing.T) {
	h := newEnrolledHistory(t)
	h.revoke("client:anne")
	h.fork(1)
	h.Base()
	h.revoke("agent:h1")
	h.enroll("agent:h1", "2")
	h.put()
	h.Segment()
	res := must.Get(replay.Restore(t.Context(), h.Vault, moment.Moment{}, replay.Options{Timeline: h.Timeline}))
	if out := must.Get(replay.RepeatRevocations(t.Context(), h.Vault, res, time.Time{}, nil)); len(out.Repeated) > 0 {
		t.Errorf("repeated %v", out.Repeated)
	}
}

func TestARestoreNamesTheAccessThatItGivesBack(t *testing.T) {
	type request = pb.InternalRaftRequest
	for _, hasGap := range []bool{false, true} {
		h := newEnrolledHistory(t)
		as := func(user string, requests ...*request) {
			for _, r := range requests {
				c := replaytest.Command(machine.AuthChange, r)
				c.User = user
				h.Entry(c)
			}
		}
		grant := func(user, role string) *request {
			return &request{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: user, Role: role}}
		}
		withdraw := func(user, role string) *request {
			return &request{AuthUserRevokeRole: &pb.AuthUserRevokeRoleRequest{Name: user, Role: role}}
		}
		permit := func(kind authpb.Permission_Type) *request {
			p := &authpb.Permission{PermType: kind, Key: []byte("k")}
			return &request{AuthRoleGrantPermission: &pb.AuthRoleGrantPermissionRequest{Name: "app", Perm: p}}
		}
		as(auth.Root, &request{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "app"}}, permit(authpb.Permission_READWRITE))
		for _, user := range []string{"dora", "emil", "finn"} {
			as(auth.Root, &request{AuthUserAdd: &pb.AuthUserAddRequest{Name: user, HashedPassword: "b2xk"}})
		}
		as(auth.Root, grant("finn", "app"), grant("client:anne", "app"), grant("client:bob", "app"))
		as(auth.Root, &request{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "team"}})
		for _, key := range []string{"a", "b", "c"} {
			p := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte(key)}
			as(auth.Root, &request{AuthRoleGrantPermission: &pb.AuthRoleGrantPermissionRequest{Name: "team", Perm: p}})
		}
		h.put()
		at := moment.Moment{Revision: h.Machine.Publish().KV.Rev()}

		password := &pb.AuthUserChangePasswordRequest{Name: "emil", HashedPassword: "bmV3"}
		later := func() {
			as(auth.Root, &request{AuthUserDelete: &pb.AuthUserDeleteRequest{Name: "dora"}},
				&request{AuthUserChangePassword: password},
				withdraw("client:anne", "app"), permit(authpb.Permission_READ),
				withdraw("finn", "app"), grant("finn", "app"),
				withdraw("client:bob", "app"), grant("client:bob", auth.Root),
				&request{AuthRoleDelete: &pb.AuthRoleDeleteRequest{Role: "team"}},
				&request{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "team"}})
			as("emil", &request{AuthUserDelete: &pb.AuthUserDeleteRequest{Name: "finn"}}) // refused
			h.enroll("member:m4", "2")
			h.removeMemberAndExpireHost()
		}
		if hasGap {
			h.inGap(later)
		} else {
			later()
		}
		h.put()
		h.Segment()

		res := must.Get(replay.Restore(t.Context(), h.Vault, at, replay.Options{Timeline: h.first}))
		out := must.Get(replay.RepeatRevocations(t.Context(), h.Vault, res, time.Time{}, nil))
		want := []string{
			"user dora was deleted", "user emil got another password",
			"client:anne lost the role app", `role app lost the permission to write "k"`,
			`role team lost the permission to read and write "a", to read and write "b", to read and write "c"`,
		}
		if !slices.Equal(out.Regained, want) || len(out.Repeated) > 0 {
			t.Errorf("with a gap: %t: named %q, want %q; repeated %v", hasGap, out.Regained, want, out.Repeated)
		}
	}
}
