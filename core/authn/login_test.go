package authn_test

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/authn"
)

var discard = slog.New(slog.DiscardHandler)

// cluster provides the auth state and the applied index that Users reads.
type cluster struct {
	state   *auth.State
	index   uint64
	catchUp func()
}

func withUsers(t *testing.T, g *authn.Guard) *cluster {
	t.Helper()
	hash, err := g.Hash(t.Context(), "secret")
	if err != nil {
		t.Fatal(err)
	}
	options := &authpb.UserAddOptions{}
	return &cluster{state: auth.Restore(true, 7, []*authpb.User{
		{Name: []byte("alice"), Password: hash, Options: options},
		{Name: []byte("cert"), Options: &authpb.UserAddOptions{NoPassword: true}},
		{Name: []byte("root"), Password: hash, Options: options, Roles: []string{"root"}},
	}, nil)}
}

func (c *cluster) users(t *testing.T, token string) (*authn.Users, error) {
	t.Helper()
	return authn.NewUsers(authn.Config{
		State: func() *auth.State { return c.state }, Index: func() uint64 { return c.index }, Token: token, SimpleTTL: time.Minute,
		CatchUp: func(context.Context) error { c.catchUp(); return nil },
	})
}

func (c *cluster) change(t *testing.T, r *pb.InternalRaftRequest) {
	t.Helper()
	next, err := c.state.Apply(r)
	if err != nil {
		t.Fatal(err)
	}
	c.state = next
}

// Short passwords are allowed, as in etcd, because throttling makes guessing slow
// (GHSA-4993-m7g5-r9hh).
func TestOnlyWrongPasswordsAreIncreasinglyDelayed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := authn.NewGuard(authn.MinCost, discard)
		c := withUsers(t, g)
		try := func(name, password string) (time.Duration, error) {
			began := time.Now()
			err := g.Check(t.Context(), c.state, authn.Attempt{Name: name, Password: password})
			return time.Since(began), err
		}
		for _, name := range []string{"alice", "nobody"} {
			var last time.Duration
			for i := range 12 {
				took, err := try(name, "guess")
				if !errors.Is(err, auth.ErrFailed) {
					t.Fatalf("%s: %v", name, err)
				}
				if took < last || i < 3 && took != 0 {
					t.Errorf("%s: answer %d took %v after %v", name, i, took, last)
				}
				last = took
			}
			if last != 5*time.Second {
				t.Errorf("%s: the last took %v", name, last)
			}
		}
		if took, err := try("alice", "secret"); err != nil || took != 0 {
			t.Errorf("the right password: %v after %v", err, took)
		}
		if took, _ := try("alice", "guess"); took != 0 {
			t.Errorf("a wrong password after a successful login took %v", took)
		}
		if _, err := try("cert", ""); !errors.Is(err, authn.ErrNoPassword) {
			t.Errorf("a user without password: %v", err)
		}
	})
}

// An attacker must not be able to lock out the targeted user.
func TestUserCanLogInDuringGuessingAttack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := authn.NewGuard(authn.MinCost, discard)
		c := withUsers(t, g)
		ctx, stop := context.WithCancel(t.Context())
		var guessers sync.WaitGroup
		guess := func(from string) (wrong int) {
			for ctx.Err() == nil {
				if errors.Is(g.Check(ctx, c.state, authn.Attempt{Name: "alice", Password: "guess", From: from}), auth.ErrFailed) {
					wrong++
				}
			}
			return wrong
		}
		var guesses atomic.Int64
		for i := range 60 {
			guessers.Go(func() { guesses.Add(int64(guess(fmt.Sprintf("10.0.0.66:%d", i)))) })
			guessers.Go(func() { guesses.Add(int64(guess(fmt.Sprintf("[2001:db8::%x]:1", i)))) })
		}
		<-time.After(time.Minute)
		began := time.Now()
		err := g.Check(ctx, c.state, authn.Attempt{Name: "alice", Password: "secret", From: "10.0.0.1:1"})
		if took := time.Since(began); err != nil || took != 0 {
			t.Errorf("%v after %v", err, took)
		}
		stop()
		guessers.Wait()
		// Guesses are limited to one every 1.25 s per network rather than per address, because an
		// IPv6 host has many addresses.
		if n := guesses.Load(); n > 150 {
			t.Errorf("%d guesses were answered in a minute", n)
		}
	})
}

func TestFailedLoginsAreLoggedWithAddress(t *testing.T) {
	var log bytes.Buffer
	g := authn.NewGuard(authn.MinCost, slog.New(slog.NewTextHandler(&log, nil)))
	c := withUsers(t, g)
	for _, name := range []string{"alice", "cert", "nobody"} {
		if err := g.Check(t.Context(), c.state, authn.Attempt{Name: name, Password: "hunter2", From: "10.0.0.66:5"}); err == nil {
			t.Errorf("%s was authenticated", name)
		}
		if line := log.String(); !strings.Contains(line, "user="+name+" from=10.0.0.66:5") || strings.Contains(line, "hunter2") {
			t.Errorf("%s: %s", name, line)
		}
		log.Reset()
	}
	if err := g.Check(t.Context(), c.state, authn.Attempt{Name: strings.Repeat("x", 1<<20)}); err == nil || log.Len() > 1000 {
		t.Errorf("%v; strangers fill the log with %d bytes a try", err, log.Len())
	}
}

// Failed logins are counted per address. If the member's own address were used for HTTP logins, one
// client's failures would throttle all other clients.
func TestAPasswordOverHTTPIsCheckedWithTheClientsAddress(t *testing.T) {
	t.Parallel()
	m := &loginModel{gate: openGate(t)}
	if err := m.begin(t); err != nil {
		t.Fatal(err)
	}
	for _, r := range [][2]string{{"/v3/kv/range", basic("root", "wrong")}, {"/v2/keys", basic("root", "wrong")}, {"/v3/auth/authenticate", ""}} {
		_, err := m.post(t.Context(), "POST", r[0], r[1], `{"name":"root","password":"wrong"}`)
		if log, _ := os.ReadFile(m.log); err == nil || !bytes.Contains(log, fmt.Appendf(nil, "user=root from=127.1.0.%d:", m.dials)) {
			t.Errorf("%s: %v, with the log\n%s", r[0], err, log)
		}
	}
}

// A member without a leader may not know the newest passwords and tokens. It must therefore report
// that it is unavailable, not that the credentials are wrong.
func TestFailedCatchUpIsNotReportedAsBadCredentials(t *testing.T) {
	g := authn.NewGuard(authn.MinCost, discard)
	c := withUsers(t, g)
	gone := errors.New("no leader")
	u, err := authn.NewUsers(authn.Config{
		State: func() *auth.State { return c.state }, Index: func() uint64 { return 1 }, CatchUp: func(context.Context) error { return gone },
	})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := authn.NewBasic(u, g).Authenticate(t.Context(), "alice", "secret"); !errors.Is(err, access.ErrUnavailable) || !errors.Is(err, gone) {
		t.Errorf("by password: %v", err)
	}
	if _, err := u.Authenticate(t.Context(), access.Credentials{Token: "x.5"}); !errors.Is(err, access.ErrUnavailable) || !errors.Is(err, gone) {
		t.Errorf("by token: %v", err)
	}
}

func TestSimpleTokenIsValidWhileUsedAndPasswordUnchanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := authn.NewGuard(authn.MinCost, discard)
		c := withUsers(t, g)
		here, err := c.users(t, "")
		if err != nil {
			t.Fatal(err)
		}
		there, err := c.users(t, "simple")
		if err != nil {
			t.Fatal(err)
		}
		issue := func() string {
			t.Helper()
			token, err := here.Issue("alice", c.state, func(digest []byte) (uint64, error) {
				began := time.Now()
				here.Learn(c.state, "alice", digest, began)
				c.catchUp = func() { there.Learn(c.state, "alice", digest, began); c.index = 9 }
				return 9, nil
			})
			if err != nil {
				t.Fatal(err)
			}
			return token
		}
		token := issue()
		for name, u := range map[string]*authn.Users{"this member": here, "one that lags": there} {
			if k, err := u.Authenticate(t.Context(), access.Credentials{Token: token}); err != nil || k != (access.Caller{User: "alice", Revision: 7}) {
				t.Errorf("%s: %+v, %v", name, k, err)
			}
		}
		for range 5 {
			<-time.After(50 * time.Second)
			if _, err := here.Authenticate(t.Context(), access.Credentials{Token: token}); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := there.Authenticate(t.Context(), access.Credentials{Token: token}); !errors.Is(err, authn.ErrInvalidToken) {
			t.Errorf("a token that was not used on that member for a long time: %v", err)
		}
		c.change(t, &pb.InternalRaftRequest{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "r"}})
		if k, err := here.Authenticate(t.Context(), access.Credentials{Token: token}); err != nil || k.Revision != 8 {
			t.Errorf("after another change: %+v, %v", k, err)
		}
		hash, _ := g.Hash(t.Context(), "other")
		c.change(t, &pb.InternalRaftRequest{AuthUserChangePassword: &pb.AuthUserChangePasswordRequest{
			Name: "alice", HashedPassword: base64.StdEncoding.EncodeToString(hash),
		}})
		for name, bad := range map[string]string{
			"of an old password": token, "without index": strings.TrimSuffix(token, ".9"), "made up": "x.1",
		} {
			if _, err := here.Authenticate(t.Context(), access.Credentials{Token: bad}); !errors.Is(err, authn.ErrInvalidToken) {
				t.Errorf("%s: %v", name, err)
			}
		}
		here.Learn(c.state, "alice", authn.Digest("old"), time.Now().Add(-time.Hour))
		if _, err := here.Authenticate(t.Context(), access.Credentials{Token: "old.1"}); !errors.Is(err, authn.ErrInvalidToken) {
			t.Errorf("a login from a replayed log: %v", err)
		}
	})
}

func pemFile(t *testing.T, name, kind string, der []byte, err error) string {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestSignedTokenHoldsUntilTheNextChangeAndOnlyWithTheConfiguredAlgorithm(t *testing.T) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	private := pemFile(t, "key.pem", "RSA PRIVATE KEY", x509.MarshalPKCS1PrivateKey(key), nil)
	der, err := x509.MarshalPKIXPublicKey(key.Public())
	public := pemFile(t, "pub.pem", "PUBLIC KEY", der, err)
	c := withUsers(t, authn.NewGuard(authn.MinCost, discard))
	u, err := c.users(t, "jwt,sign-method=RS256,ttl=1m,pub-key="+public+",priv-key="+private)
	if err != nil {
		t.Fatal(err)
	}
	token, err := u.Issue("alice", c.state, nil)
	if err != nil {
		t.Fatal(err)
	}
	reader, err := c.users(t, "jwt,sign-method=RS256,pub-key="+public)
	if err != nil {
		t.Fatal(err)
	}
	if k, err := reader.Authenticate(t.Context(), access.Credentials{Token: token}); err != nil || k != (access.Caller{User: "alice", Revision: 7}) {
		t.Errorf("%+v, %v", k, err)
	}
	if _, err := reader.Issue("alice", c.state, nil); err == nil {
		t.Error("a token was signed with a public key")
	}
	// Try an algorithm confusion attack: sign the token with HMAC, using the public key as the
	// secret.
	secret, err := os.ReadFile(public)
	if err != nil {
		t.Fatal(err)
	}
	sign := func(m jwt.SigningMethod, key any, expires time.Duration) string {
		t.Helper()
		s, err := jwt.NewWithClaims(m, jwt.MapClaims{"username": "root", "revision": 99, "exp": time.Now().Add(expires).Unix()}).SignedString(key)
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	for name, bad := range map[string]string{
		"signed with the public key": sign(jwt.SigningMethodHS256, secret, time.Hour),
		"unsigned":                   sign(jwt.SigningMethodNone, jwt.UnsafeAllowNoneSignatureType, time.Hour),
		"of another algorithm":       sign(jwt.SigningMethodRS512, key, time.Hour),
		"expired":                    sign(jwt.SigningMethodRS256, key, -time.Hour),
		"no token":                   "a.b.c",
	} {
		if k, err := u.Authenticate(t.Context(), access.Credentials{Token: bad}); !errors.Is(err, authn.ErrInvalidToken) {
			t.Errorf("%s: %+v, %v", name, k, err)
		}
	}
	c.change(t, &pb.InternalRaftRequest{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "r"}})
	if _, err := u.Authenticate(t.Context(), access.Credentials{Token: token}); !errors.Is(err, auth.ErrOldRevision) {
		t.Errorf("after a change: %v", err)
	}
}

func TestInvalidTokenOptionsAreRejected(t *testing.T) {
	ec, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.MarshalECPrivateKey(ec)
	private := pemFile(t, "ec.pem", "EC PRIVATE KEY", der, err)
	other, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	der, err = x509.MarshalPKIXPublicKey(other.Public())
	public := pemFile(t, "other.pem", "PUBLIC KEY", der, err)
	c := withUsers(t, authn.NewGuard(authn.MinCost, discard))
	if _, err := c.users(t, "jwt,sign-method=ES256,priv-key="+private); err != nil {
		t.Error(err)
	}
	for spec, says := range map[string]string{
		"opaque":                "simple or jwt",
		"jwt":                   "sign-method",
		"jwt,sign-method=none":  "sign-method",
		"jwt,sign-method=ES256": "priv-key is missing",
		"jwt,sign-method=HS256,pub-key=" + public:                          "priv-key is missing",
		"jwt,sign-method=RS256,priv-key=" + private:                        "priv-key=",
		"jwt,sign-method=ES256,pub-key=" + public + ",priv-key=" + private: "not a key pair",
		"jwt,sign-method=ES256,ttl=soon,priv-key=" + private:               "ttl=soon",
		"jwt,sign-method=ES256,tll=5m,priv-key=" + private:                 "no such option",
		"jwt,sign-method=ES256,sign-method=RS256":                          "is repeated",
	} {
		if _, err := c.users(t, spec); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%s: %v", spec, err)
		}
	}
}
