package authn

import (
	"context"
	"encoding/base64"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
)

// newLeaderless returns a member without a leader, on which any attempt to catch up fails the test.
func newLeaderless(t *testing.T) (*member, *LastKnown) {
	t.Helper()
	m := newMember(t, "simple", time.Minute)
	return m, NewLastKnown(NewBasic(m.Users, cheapGuard()), func() bool { return false })
}

func logInReadOnly(t *testing.T, k *LastKnown) string {
	t.Helper()
	token, err := k.LogIn(t.Context(), Attempt{Name: "ann", Password: "right"})
	if err != nil {
		t.Fatal(err)
	}
	return token
}

func TestLastKnownAcceptsEveryKindOfCredentialsWithoutALeader(t *testing.T) {
	m, k := newLeaderless(t)
	m.Learn(m.state, "ann", Digest("earlier"), m.now)
	ann := access.Caller{User: "ann", Revision: 7}
	for name, c := range map[string]struct {
		given access.Credentials
		want  access.Caller
		err   error
	}{
		"password":        {given: access.Credentials{Password: &access.Password{Name: "ann", Password: "right"}}, want: ann},
		"wrong password":  {given: access.Credentials{Password: &access.Password{Name: "ann", Password: "wrong"}}, err: auth.ErrFailed},
		"unknown user":    {given: access.Credentials{Password: &access.Password{Name: "bob", Password: "right"}}, err: auth.ErrFailed},
		"certificate":     {given: access.Credentials{CommonName: "ann"}, want: ann},
		"earlier token":   {given: access.Credentials{Token: "earlier.5"}, want: ann},
		"later token":     {given: access.Credentials{Token: "later.99"}, err: ErrInvalidToken},
		"read-only token": {given: access.Credentials{Token: logInReadOnly(t, k)}, want: access.Caller{User: "ann", Revision: 7, ReadOnly: true}},
		"nothing":         {},
	} {
		if got, err := k.Authenticate(t.Context(), c.given); got != c.want || !errors.Is(err, c.err) {
			t.Errorf("%s: %+v, %v; want %+v, %v", name, got, err, c.want, c.err)
		}
	}
	m.after(0, logInReadOnly(t, k), ErrInvalidToken) // the ordinary check rejects a read-only token
}

func TestReadOnlyTokenEndsWithItsPasswordUserOrTTL(t *testing.T) {
	for name, change := range map[string]func(*member){
		"new password": func(m *member) { m.state = stateWith(t, 8, "other") },
		"deleted user": func(m *member) { m.state = auth.Restore(true, 8, nil, nil) },
		"user added again with the same hash": func(m *member) {
			hash := base64.StdEncoding.EncodeToString(m.state.User("ann").Password)
			for _, r := range []*pb.InternalRaftRequest{
				{AuthUserDelete: &pb.AuthUserDeleteRequest{Name: "ann"}},
				{AuthUserAdd: &pb.AuthUserAddRequest{Name: "ann", HashedPassword: hash}},
			} {
				var err error
				if m.state, err = m.state.Apply(r); err != nil {
					t.Fatal(err)
				}
			}
		},
		"unused": func(m *member) { m.now = m.now.Add(time.Minute + 1) },
	} {
		m, k := newLeaderless(t)
		token := logInReadOnly(t, k)
		saved, err := k.Save()
		restarted := NewLastKnown(k.basic, k.hasLeader)
		if err := errors.Join(err, restarted.Load(saved)); err != nil {
			t.Fatal(err)
		}
		if random, _, _ := splitToken(token); strings.Contains(string(saved), random) {
			t.Errorf("the saved logins contain the token: %s", saved)
		}
		for _, want := range []bool{true, false} {
			_, running := k.ByReadOnlyToken(token)
			if _, loaded := restarted.ByReadOnlyToken(token); running != want || loaded != want {
				t.Errorf("%s: valid is %v, and %v after a restart; want %v", name, running, loaded, want)
			}
			change(m)
		}
	}
}

func TestLoadRejectsUnknownFormats(t *testing.T) {
	_, k := newLeaderless(t)
	for _, data := range []string{"", "{", `{"version": 2}`} {
		if k.Load([]byte(data)) == nil {
			t.Errorf("Load accepted %q", data)
		}
	}
}

func TestLastKnownSharesTheThrottleAndWaitsBrieflyForALeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, k := newLeaderless(t)
		wrong := Attempt{Name: "ann", Password: "wrong"}
		for range freeFailures {
			timeOf(t, k.basic.guard, m.state, wrong)
		}
		k.hasLeader = func() bool { return true }
		m.cfg.CatchUp = func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
		began := time.Now()
		_, err := k.LogIn(t.Context(), wrong)
		if took := time.Since(began); !errors.Is(err, auth.ErrFailed) || took != catchUpWait+firstDelay {
			t.Errorf("got %v after %v, want a refusal after %v", err, took, catchUpWait+firstDelay)
		}
	})
}
