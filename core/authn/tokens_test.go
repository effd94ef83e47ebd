package authn

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
)

func newUsers(t *testing.T, cfg Config) *Users {
	t.Helper()
	u, err := NewUsers(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return u
}

// member is a fake member at index 9 and auth revision 7, with a manual clock.
type member struct {
	*Users
	t       *testing.T
	state   *auth.State
	now     time.Time
	catchUp func()
}

func newMember(t *testing.T, token string, ttl time.Duration) *member {
	t.Helper()
	m := &member{t: t, state: stateWith(t, 7, "right"), now: time.Unix(1e9, 0), catchUp: func() { t.Error("a needless catch-up") }}
	m.Users = newUsers(t, Config{
		Token: token, SimpleTTL: ttl, Now: func() time.Time { return m.now },
		State: func() *auth.State { return m.state }, Index: func() uint64 { return 9 }, CatchUp: func(context.Context) error { m.catchUp(); return nil },
	})
	return m
}

// after advances the clock by d, and then authenticates with a token issued to the user ann. The
// credentials also include a certificate's common name, which the member must ignore.
func (m *member) after(d time.Duration, token string, refusal error) {
	m.t.Helper()
	m.now = m.now.Add(d)
	var want access.Caller
	if refusal == nil {
		want = access.Caller{User: "ann", Revision: m.state.Revision}
	}
	if got, err := m.Authenticate(m.t.Context(), access.Credentials{Token: token, CommonName: "cert"}); got != want || !errors.Is(err, refusal) {
		m.t.Errorf("%s after %v: %+v, %v; want %+v, %v", token, d, got, err, want, refusal)
	}
}

func (m *member) sign(name string, revision uint64) string {
	m.t.Helper()
	token, err := m.Issue(name, auth.Restore(true, revision, nil, nil), nil)
	if err != nil {
		m.t.Fatal(err)
	}
	return token
}

func TestSimpleTokenExpiresOneTTLAfterLastUse(t *testing.T) {
	for configured, ttl := range map[time.Duration]time.Duration{0: 5 * time.Minute, time.Hour: time.Hour} {
		m := newMember(t, "simple,ignored", configured)
		m.Learn(m.state, "ann", Digest("late"), m.now.Add(-ttl))
		m.Learn(m.state, "ann", Digest("too late"), m.now.Add(-ttl-1))
		m.after(0, "too late.9", ErrInvalidToken)
		m.after(0, "late.x", ErrInvalidToken)
		m.after(0, "late", ErrInvalidToken)
		m.after(ttl, "late.9", nil)
		m.after(ttl, "late.9", nil)
		m.after(ttl+1, "late.9", ErrInvalidToken)
		m.after(0, "late.9", ErrInvalidToken)
	}
}

func TestAMemberCatchesUpOnlyForAnUnknownTokenFromALaterEntry(t *testing.T) {
	m := newMember(t, "", 0)
	m.Learn(m.state, "ann", Digest("old"), m.now)
	m.Learn(auth.New(), "ann", Digest("of nobody"), m.now)
	m.after(0, "old.10", nil)
	m.after(0, "of nobody.9", ErrInvalidToken)
	next := stateWith(t, 8, "changed")
	var logged []byte
	token, _ := m.Issue("ann", next, func(digest []byte) (uint64, error) { logged = digest; return 10, nil })
	// A member records a login before it publishes the state that contains the login.
	m.catchUp = func() { m.Learn(next, "ann", logged, m.now); m.state = next }
	if got, err := m.Authenticate(t.Context(), access.Credentials{Token: token}); got != (access.Caller{User: "ann", Revision: 8}) {
		t.Errorf("%+v, %v", got, err)
	}
	m.after(0, "unknown.10", ErrInvalidToken)
	m.after(0, "old.9", ErrInvalidToken)
	m.state = auth.New()
	m.after(0, token, ErrInvalidToken)
}

func TestALoginThatIsNotRecordedGivesNoToken(t *testing.T) {
	m := newMember(t, "", 0)
	if token, err := m.Issue("ann", m.state, func([]byte) (uint64, error) { return 0, auth.ErrOldRevision }); token != "" || !errors.Is(err, auth.ErrOldRevision) {
		t.Errorf("%q, %v", token, err)
	}
}

func TestExpiredTokensAreSweptAndLiveOnesKept(t *testing.T) {
	for _, live := range []int{10, minSweep + 10} {
		m := newMember(t, "", time.Duration(live))
		sweeps := 0
		for i := 0; i < 6*minSweep && !t.Failed(); i++ {
			before := len(m.sessions.known)
			m.Learn(m.state, "ann", Digest(fmt.Sprint(i)), m.now)
			m.after(1, "0.9", nil)
			if n := len(m.sessions.known); n < min(i+1, live) || n > max(minSweep, 2*live+4) {
				t.Fatalf("%d tokens are kept, %d are live", n, live)
			} else if n <= before {
				sweeps++
			}
		}
		if sweeps > 6 {
			t.Errorf("%d sweeps with %d live tokens", sweeps, live)
		}
	}
}

func TestCertificateAndAdminChecksUseCurrentState(t *testing.T) {
	m := newMember(t, "", 0)
	for want, admin := range map[access.Caller]error{
		{}: auth.ErrUserEmpty, {User: "ann", Revision: 7}: nil, {User: "cert", Revision: 7}: access.ErrForbidden, {User: "gone", Revision: 7}: auth.ErrUserNotFound,
	} {
		if got, err := m.Authenticate(t.Context(), access.Credentials{CommonName: want.User}); got != want || err != nil || !errors.Is(m.CheckAdmin(got), admin) {
			t.Errorf("%q: %+v, %v; as administrator: %v", want.User, got, err, m.CheckAdmin(got))
		}
	}
}

// keyFile writes a file that starts with a byte order mark, as some editors do.
func keyFile(t *testing.T, content []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "key=1")
	if err := os.WriteFile(path, append([]byte("\ufeff"), content...), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestASignedTokenEndsOneTTLAfterItWasIssued(t *testing.T) {
	for option, ttl := range map[string]time.Duration{"": 5 * time.Minute, ",ttl=1h": time.Hour} {
		m := newMember(t, "jwt,sign-method=HS256,priv-key="+keyFile(t, []byte("secret"))+option, time.Second)
		m.now = m.now.Add(time.Hour)
		token := m.sign("ann", 7)
		m.after(ttl-time.Second, token, nil)
		m.after(time.Second, token, ErrInvalidToken)
	}
}

func TestASignedTokenNamesAUserAndTheRevisionOfTheLogin(t *testing.T) {
	m := newMember(t, "jwt,sign-method=HS256,priv-key="+keyFile(t, []byte("secret")), 0)
	other := newMember(t, "jwt,sign-method=HS256,priv-key="+keyFile(t, []byte("secret\n")), 0)
	m.Learn(m.state, "ann", Digest("simple"), m.now)
	for _, bad := range []string{m.sign("", 7), m.sign("ann", math.MaxInt64), other.sign("ann", 7), "simple.9"} {
		m.after(0, bad, ErrInvalidToken)
	}
	m.after(0, m.sign("ann", 6), auth.ErrOldRevision)
	if got, err := m.Authenticate(t.Context(), access.Credentials{Token: m.sign("ann", 8)}); got.Revision != 8 {
		t.Errorf("from a member that is ahead: %+v, %v", got, err)
	}
}

func TestEitherKeyOfAPairVerifiesAndOnlyThePrivateOneSigns(t *testing.T) {
	ec, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	_, ed, _ := ed25519.GenerateKey(rand.Reader)
	file := func(der []byte, err error) string {
		if err != nil {
			t.Fatal(err)
		}
		return keyFile(t, pem.EncodeToMemory(&pem.Block{Type: "KEY", Bytes: der}))
	}
	for spec, key := range map[string]crypto.Signer{"jwt,sign-method=ES256": ec, "jwt,sign-method=EdDSA": ed} {
		private, public := ",priv-key="+file(x509.MarshalPKCS8PrivateKey(key)), ",pub-key="+file(x509.MarshalPKIXPublicKey(key.Public()))
		token := newMember(t, spec+private, 0).sign("ann", 7)
		for keys, want := range map[string]error{private: nil, public: errNoSigning, private + public: nil} {
			m := newMember(t, spec+keys, 0)
			m.after(0, token, nil)
			if _, err := m.Issue("ann", m.state, nil); !errors.Is(err, want) {
				t.Errorf("%s: %v", spec+keys, err)
			}
		}
		junk, empty := file(nil, nil), os.DevNull
		for _, bad := range []string{
			private + ",ttl=0s", private + ",ttl=-1s", private + ",pub-key", private + ",pub-key=" + junk, private + public + ".missing",
			public + ",priv-key=" + junk, public + ",priv-key=" + empty,
		} {
			if _, err := NewUsers(Config{Token: spec + bad}); err == nil {
				t.Errorf("%s is accepted", spec+bad)
			}
		}
	}
	if _, err := NewUsers(Config{Token: "jwt,sign-method=HS256,priv-key=" + os.DevNull}); err == nil {
		t.Error("an empty secret is accepted")
	}
}
