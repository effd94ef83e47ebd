package authn

import (
	"context"
	"errors"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
)

func (m *member) enrollment(c auth.Change) {
	m.t.Helper()
	next, err := m.state.ApplyChange(c.Encode(), "ann", m.now.UnixNano(), 1)
	if err != nil {
		m.t.Fatal(err)
	}
	m.state = next
}

// enroll adds or replaces an identity, and returns the credentials of its certificate.
func (m *member) enroll(user, key string) access.Credentials {
	m.t.Helper()
	kind, name, _ := enroll.ParseUser(user)
	c := access.Credentials{CommonName: user, Key: enroll.Sum([]byte(key))}
	m.enrollment(auth.Change{Add: &enroll.Identity{Kind: kind, Name: name, Key: c.Key}})
	return c
}

// presents checks that c is refused with an error that contains the text, or accepted if the text is
// empty.
func (m *member) presents(c access.Credentials, text string) {
	m.t.Helper()
	got, err := m.Authenticate(m.t.Context(), c)
	if text == "" && (err != nil || got != access.Caller{User: c.CommonName, Revision: m.state.Revision}) ||
		text != "" && (!errors.Is(err, ErrCertificate) || !strings.Contains(err.Error(), text) || !got.IsAnonymous()) {
		m.t.Errorf("%+v: %+v, %v; want the refusal %q", c, got, err, text)
	}
}

func TestRevokedAndMemberCertificatesAreRefusedWithoutCatchingUp(t *testing.T) {
	m := newMember(t, "", 0)
	replaced := m.enroll("agent:a", "1")
	m.presents(replaced, "")
	revoked := m.enroll("agent:a", "2")
	m.presents(replaced, "another key has enrolled under the name")
	m.presents(revoked, "")
	m.enrollment(auth.Change{Revoke: "agent:a"})
	m.presents(revoked, "agent:a was revoked at 2001-09-09T01:46:40Z: to enroll it again, create a token with 'muster ctl token create --for agent --name a'")
	m.presents(m.enroll("member:m", "3"), "belongs to a member")
}

func TestIdentitiesAndUsersCannotUseEachOthersCertificates(t *testing.T) {
	m := newMember(t, "", 0)
	m.catchUp = func() {}
	enrolled := m.enroll("client:c", "1")
	var err error
	if m.state, err = m.state.Apply(&pb.InternalRaftRequest{AuthUserAdd: &pb.AuthUserAddRequest{Name: "client:user"}}); err != nil {
		t.Fatal(err)
	}
	m.presents(access.Credentials{CommonName: "client:user"}, "")
	m.presents(access.Credentials{CommonName: "client:user", Key: enrolled.Key}, "is not enrolled")
	m.presents(access.Credentials{CommonName: "ann", Key: enrolled.Key}, "is not the name of an identity")
	m.presents(access.Credentials{CommonName: "client:c"}, "was not issued by enrollment")
	// This name could enroll before the caller's write is applied.
	m.presents(access.Credentials{CommonName: "client:later"}, "was not issued by enrollment")
}

func TestALaggingMemberCatchesUpOnceForAnUnknownKey(t *testing.T) {
	m := newMember(t, "", 0)
	behind := m.state
	fresh := m.enroll("agent:a", "1")
	ahead, barriers := m.state, 0
	m.state, m.catchUp = behind, func() { m.state = ahead; barriers++ }

	offline := NewLastKnown(NewBasic(m.Users, cheapGuard()), func() bool { return false })
	if _, err := offline.Authenticate(t.Context(), fresh); !errors.Is(err, access.ErrUnavailable) {
		t.Errorf("without a leader: %v", err)
	}
	m.presents(fresh, "")
	forgotten := access.Credentials{CommonName: "agent:gone", Key: fresh.Key}
	for range 100 {
		m.presents(forgotten, "'muster ctl token create --for agent --name gone --group GROUP'")
	}
	if barriers != 2 {
		t.Errorf("%d read barriers for two certificates", barriers)
	}
	m.now = m.now.Add(recheckUnknown)
	m.cfg.CatchUp = func(context.Context) error { return context.DeadlineExceeded }
	if _, err := m.Authenticate(t.Context(), forgotten); !errors.Is(err, access.ErrUnavailable) {
		t.Errorf("after a failure to catch up: %v", err)
	}
	if got, err := offline.Authenticate(t.Context(), fresh); err != nil || got.User != "agent:a" {
		t.Errorf("a known key without a leader: %+v, %v", got, err)
	}
}

func TestAClientsLoginEndsWithItsKey(t *testing.T) {
	for _, kind := range []string{"simple", "jwt,sign-method=HS256,priv-key=" + keyFile(t, []byte("secret"))} {
		for name, end := range map[string]func(*member){
			"revoked":  func(m *member) { m.enrollment(auth.Change{Revoke: "client:c"}) },
			"replaced": func(m *member) { m.enroll("client:c", "2") },
		} {
			m := newMember(t, kind, 0)
			m.enroll("client:c", "1")
			token, err := m.Issue("client:c", m.state, func(digest []byte) (uint64, error) {
				m.Learn(m.state, "client:c", digest, m.now)
				return 1, nil
			})
			if err != nil {
				t.Fatal(err)
			}
			before := NewLastKnown(NewBasic(m.Users, cheapGuard()), func() bool { return false })
			saved, err := before.Save()
			if err != nil {
				t.Fatal(err)
			}
			// The restarted member knows a simple token only from the saved logins.
			restarted := NewLastKnown(NewBasic(newUsers(t, m.cfg), cheapGuard()), func() bool { return false })
			if saved != nil {
				if err := restarted.Load(saved); err != nil {
					t.Fatal(err)
				}
			}
			check := func(want string) {
				for _, users := range []interface {
					Authenticate(context.Context, access.Credentials) (access.Caller, error)
				}{m.Users, restarted} {
					if got, err := users.Authenticate(t.Context(), access.Credentials{Token: token}); got.User != want || (err == nil) != (want != "") {
						t.Errorf("%.6s token, %s, %T: %+v, %v; want %q", kind, name, users, got, err, want)
					}
				}
			}
			m.enroll("agent:other", "3")
			check("client:c")
			end(m)
			check("")
		}
	}
}

func TestIdentitiesHaveNoPasswordAndOnlyClientsHaveTokens(t *testing.T) {
	m := newMember(t, "jwt,sign-method=HS256,priv-key="+keyFile(t, []byte("secret")), 0)
	m.enroll("client:c", "1")
	m.enroll("agent:a", "2")
	standIn := Attempt{Name: "client:c", Password: string(m.state.User("client:c").Password)}
	if err := cheapGuard().Check(t.Context(), m.state, standIn); !errors.Is(err, auth.ErrFailed) {
		t.Errorf("a password login: %v", err)
	}
	if _, err := m.Issue("agent:a", m.state, nil); !errors.Is(err, auth.ErrFailed) {
		t.Errorf("issuing a token to an agent: %v", err)
	}
	m.after(0, m.sign("agent:a", m.state.Revision), ErrInvalidToken)
}
