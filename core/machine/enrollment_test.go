package machine_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/testutil/must"
)

func (r *rig) enrollment(c auth.Change) error { return r.apply(machine.Enrollment, c.Encode()).Err }

func newToken(id string, uses int) auth.Change {
	return auth.Change{CreateToken: &auth.NewToken{Grant: enroll.Grant{ID: id, Secret: enroll.Sum([]byte(id)), Kind: enroll.Agent, Uses: uses}, TTL: time.Hour}}
}

func redeem(token, name string) auth.Change {
	return auth.Change{Redeem: &auth.Redemption{Token: token, Secret: enroll.Sum([]byte(token)), Kind: enroll.Agent, Name: name, Key: enroll.Sum([]byte("agent:" + name))}}
}

// newEnrolledRig returns a cluster with a trust, the identities client:c, agent:a and agent:b, the
// spent token aa, and the token bb, which has a use left.
func newEnrolledRig(t *testing.T) *rig {
	t.Helper()
	r, ca := newHostRig(t, enroll.Identity{Kind: enroll.Client, Name: "c"}), []byte("ca")
	r.user = auth.Root
	trust := enroll.Trust{Generation: 1, Current: enroll.Authority{Client: ca, Peer: ca}, Lineage: [][]byte{ca}, Lifetime: 1}
	for _, c := range []auth.Change{{SetTrust: &auth.TrustChange{Trust: trust}}, newToken("aa", 1), newToken("bb", 2), redeem("aa", "a"), redeem("bb", "b")} {
		r.mustApply(machine.Enrollment, c.Encode())
	}
	return r
}

func enrollmentOf(v *machine.View) string { return fmt.Sprintf("%s", v.Auth.EnrollmentRecords()) }

func isEnrollmentPair(p [2][]byte) bool { return strings.HasPrefix(string(p[0]), "enrollment/") }

func TestCheckpointKeepsEnrollment(t *testing.T) {
	if slices.ContainsFunc(dump(t, newHostRig(t).m.Publish())["muster"], isEnrollmentPair) {
		t.Error("a cluster without enrollment writes enrollment keys, which earlier releases reject")
	}
	r := newEnrolledRig(t)
	must.Do(t, r.enrollment(auth.Change{Revoke: "agent:b"}))
	saved := dump(t, r.m.Publish())
	if n := len(saved["authUsers"]); n != len(r.m.Publish().Auth.Users()) {
		t.Errorf("etcd would find %d users in the checkpoint", n)
	}
	m, err := machine.Restore(machine.Config{}, saved)
	if err != nil {
		t.Fatal(err)
	}
	restarted := &rig{t: t, m: m, index: r.index, term: r.term, user: r.user}
	for _, c := range []auth.Change{redeem("bb", "b"), newToken("cc", 1), redeem("cc", "new")} {
		a, b := r.enrollment(c), restarted.enrollment(c)
		want, got := r.m.Publish(), m.Publish()
		if fmt.Sprint(a) != fmt.Sprint(b) || got.Hash != want.Hash || enrollmentOf(got) != enrollmentOf(want) {
			t.Fatalf("after a restart: %v, %s\nwant %v, %s", b, enrollmentOf(got), a, enrollmentOf(want))
		}
	}
}

func TestDamagedEnrollmentRecordsAreDetected(t *testing.T) {
	v := newEnrolledRig(t).m.Publish()
	for i, p := range dump(t, v)["muster"] {
		if !isEnrollmentPair(p) {
			continue
		}
		for value, want := range map[string]error{
			"\x02" + string(p[1][1:]):  machine.ErrNewerCheckpoint,
			string(p[1][:len(p[1])-1]): machine.ErrBadCheckpoint,
			"\x01{}":                   machine.ErrBadCheckpoint,
			"":                         machine.ErrBadCheckpoint,
		} {
			b := dump(t, v)
			b["muster"][i][1] = []byte(value)
			if _, err := machine.Restore(machine.Config{}, b); !errors.Is(err, want) {
				t.Errorf("%s = %q: %v, want %v", p[0], value, err, want)
			}
		}
		b := dump(t, v)
		b["muster"] = slices.Delete(b["muster"], i, i+1)
		if m, err := machine.Restore(machine.Config{}, b); err == nil && m.Publish().Hash == v.Hash {
			t.Errorf("the hash does not reveal that %s is missing", p[0])
		}
	}
}

func TestARestoreDropsUnspentTokensAndKeepsIdentities(t *testing.T) {
	r := newEnrolledRig(t)
	backup := r.m.Publish()
	r = restored(t, backup, 1, true)
	if s := r.m.Publish().Auth; len(s.Identities()) != 3 || s.Trust() == nil || !s.Admits("agent:b", redeem("bb", "b").Redeem.Key) {
		t.Errorf("restored %s from %s", enrollmentOf(r.m.Publish()), enrollmentOf(backup))
	}
	for token, want := range map[string]enroll.Code{"aa": enroll.TokenSpent, "bb": enroll.TokenUnknown} {
		if got, ok := errors.AsType[*enroll.Refusal](r.enrollment(redeem(token, "new"))); !ok || got.Code != want {
			t.Errorf("token %s: %v, want %s", token, got, want)
		}
	}
}

func TestOnlyAnUnknownEnrollmentFormatStopsTheMember(t *testing.T) {
	r := newEnrolledRig(t)
	for body, fatal := range map[string]bool{"": false, "\x01garbage": false, "\x02{}": true} {
		if err := r.apply(machine.Enrollment, []byte(body)).Err; err == nil || machine.IsFatal(err) != fatal {
			t.Errorf("%q: %v; want fatal = %t", body, err, fatal)
		}
	}
	if err := newRig(t, machine.Config{Speaks: machine.EnrollmentSince - 1}).enrollment(newToken("aa", 1)); !machine.IsFatal(err) {
		t.Errorf("a member of an earlier release: %v", err)
	}
}

func TestAlarmsDoNotBlockEnrollment(t *testing.T) {
	for _, alarm := range []pb.AlarmType{pb.AlarmType_NOSPACE, pb.AlarmType_CORRUPT} {
		r := newEnrolledRig(t)
		r.mustApply(machine.Alarm, marshal(t, &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: 1, Alarm: alarm}))
		if r.put("k", "v", 0) == nil {
			t.Fatalf("%v does not block a put", alarm)
		}
		report := auth.Change{Report: &auth.Report{User: "agent:a", Key: redeem("aa", "a").Redeem.Key, Generation: 1}}
		must.Do(
			t, r.enrollment(report), r.enrollment(auth.Change{Revoke: "agent:a"}), r.enrollment(redeem("bb", "new")),
		)
	}
}

func TestWritesInFlightSurviveEnrollmentButNotRevocation(t *testing.T) {
	r := newEnrolledRig(t)
	r.rev = r.m.Publish().Auth.Revision
	grant := func(user string, id int64) error {
		r.user = user
		defer func() { r.user = auth.Root }()
		return r.do(machine.LeaseGrant, &pb.LeaseGrantRequest{ID: id, TTL: 60}, new(pb.LeaseGrantResponse))
	}
	must.Do(t, r.enrollment(redeem("bb", "new")), r.enrollment(auth.Change{Revoke: "agent:a"}), grant("operator", 1))
	if err := grant("agent:a", 2); !errors.Is(err, auth.ErrPermissionDenied) {
		t.Errorf("a write of the revoked agent: %v", err)
	}
	r.user = "operator"
	if err := r.enrollment(auth.Change{Revoke: "agent:b"}); !errors.Is(err, auth.ErrPermissionDenied) {
		t.Errorf("a revocation without the root role: %v", err)
	}
}

func TestOfTheIdentitiesOnlyClientsLogIn(t *testing.T) {
	r := newEnrolledRig(t)
	r.rev = r.m.Publish().Auth.Revision
	for user, want := range map[string]error{"client:c": nil, "agent:a": auth.ErrFailed} {
		r.user = user
		if err := r.apply(machine.Authenticate, []byte("digest")).Err; !errors.Is(err, want) {
			t.Errorf("%s: %v, want %v", user, err, want)
		}
	}
}
