package authcache

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/sdk"
)

// fakeAuth is a cluster with authentication enabled, in which every user has the root role.
type fakeAuth struct {
	pb.AuthClient
	revision atomic.Uint64
	err      error
}

func (f *fakeAuth) AuthStatus(context.Context, *pb.AuthStatusRequest, ...grpc.CallOption) (*pb.AuthStatusResponse, error) {
	return &pb.AuthStatusResponse{Header: &pb.ResponseHeader{}, Enabled: true, AuthRevision: f.revision.Load()}, f.err
}

func (f *fakeAuth) UserGet(ctx context.Context, _ *pb.AuthUserGetRequest, _ ...grpc.CallOption) (*pb.AuthUserGetResponse, error) {
	return &pb.AuthUserGetResponse{Roles: []string{auth.Root}}, ctx.Err()
}

// newCallers returns Callers that keep both files in dir. They read the epoch only when asked to.
func newCallers(dir string, cluster *fakeAuth) *Callers {
	c := NewCallers(Config{
		File: filepath.Join(dir, "permits"), Version: func() int64 { return 0 }, Logger: slog.New(slog.DiscardHandler),
		AuthStatus: func(ctx context.Context) (*pb.AuthStatusResponse, error) { return cluster.AuthStatus(ctx, nil) },
	}, nil, DefaultUser{})
	c.OpenAccounts(AccountsConfig{Auth: cluster, File: filepath.Join(dir, "etcd-accounts"), Outdated: make(chan struct{}, 1)})
	return c
}

func logInDuringOutage(ctx context.Context, c *Callers, name, password string) (token string, err error) {
	r, err := c.Authenticate(ctx, name, password, func(context.Context) (*pb.AuthenticateResponse, error) { return nil, rpctypes.ErrGRPCNoLeader })
	return r.GetToken(), err
}

func wantError(t *testing.T, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

// install copies a file that an agent of release 0.3.0 wrote to dir, and returns its content.
func install(t *testing.T, dir, name string) []byte {
	t.Helper()
	data, err := os.ReadFile("testdata/" + name + "-0.3.0")
	if err := errors.Join(err, os.WriteFile(filepath.Join(dir, name), data, 0o600)); err != nil {
		t.Fatal(err)
	}
	return data
}

// The released accounts file lets the user anne read config/.
func TestReleasedAccountsFileAnswersTheSameUsersInAnOutage(t *testing.T) {
	dir := t.TempDir()
	released, c := install(t, dir, "etcd-accounts"), newCallers(dir, nil)

	_, err := logInDuringOutage(t.Context(), c, "anne", "wrong")
	wantError(t, "a wrong password", err, rpctypes.ErrGRPCAuthFailed)
	_, err = logInDuringOutage(t.Context(), c, "root", "secret")
	wantError(t, "another user", err, ErrUnconfirmed)
	anne, err := logInDuringOutage(t.Context(), c, "anne", "secret")
	wantError(t, "the right password", err, nil)
	wantError(t, "a permitted key", c.MayReadRange(anne, []byte("config/limit"), nil), nil)
	wantError(t, "another key", c.MayReadRange(anne, []byte("other"), nil), rpctypes.ErrGRPCPermissionDenied)

	// A file that the current code writes must still be readable after a downgrade.
	path := filepath.Join(t.TempDir(), "etcd-accounts")
	c.accounts.file = newFile(path, accountsFormat, c.cfg.Logger)
	c.accounts.Save()
	if written, _ := os.ReadFile(path); !bytes.Equal(written, released) {
		t.Errorf("the accounts were written as %s; want %s", written, released)
	}
}

func TestEachFileAppliesInItsOwnEpochUntilTheClusterAnswers(t *testing.T) {
	dir, cluster := t.TempDir(), &fakeAuth{err: sdk.ErrUnavailable}
	install(t, dir, "etcd-accounts")
	newFile(filepath.Join(dir, "permits"), fileFormat, nil).save(snapshot{Epoch: &Epoch{Enabled: false}})
	c := newCallers(dir, cluster)
	c.tracker.confirm(t.Context())
	anne, _ := logInDuringOutage(t.Context(), c, "anne", "secret")
	wantError(t, "anonymous over HTTP", c.MayRead(t.Context(), "/"), nil)
	wantError(t, "anonymous over gRPC", c.MayReadRange("", []byte("config/a"), nil), rpctypes.ErrGRPCInvalidAuthToken)
	wantError(t, "anne", c.MayReadRange(anne, []byte("config/a"), nil), nil)

	cluster.err = nil
	c.tracker.confirm(t.Context())
	wantError(t, "anonymous in the new epoch", c.MayRead(t.Context(), "/"), sdk.ErrUnauthenticated)
	wantError(t, "anne in the new epoch", c.MayReadRange(anne, []byte("config/a"), nil), ErrUnconfirmed)
	if len(c.accounts.Outdated) == 0 || c.accounts.IsDown() {
		t.Error("the etcd endpoint did not learn of the new epoch, or of the outage's end")
	}
}

func TestNoAccountsAreSavedWithoutAnEpoch(t *testing.T) {
	dir := t.TempDir()
	_, err := newCallers(dir, &fakeAuth{err: rpctypes.ErrGRPCNoLeader}).accounts.Refresh(t.Context())
	wantError(t, "the refresh", err, rpctypes.ErrGRPCNoLeader)
	wantError(t, "a read after a restart", newCallers(dir, nil).MayReadRange("", []byte("k"), nil), ErrUnconfirmed)
}

func TestTheEtcdEndpointPassesOnChangesButNotFailedCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := new(fakeAuth)
		c := newCallers(t.TempDir(), cluster)
		c.tracker.confirm(t.Context())
		var answer error
		caller := &Caller{Token: "t", Ask: func(context.Context, Question) error { return answer }}
		c.accounts.SetDown(true)
		wantError(t, "a new caller", c.Check(t.Context(), caller, Question{Key: "/a"}), nil)
		answer = sdk.ErrPermissionDenied
		cluster.revision.Add(1)
		_, _ = c.accounts.Refresh(t.Context())
		wantError(t, "after the revocation", c.Check(t.Context(), caller, Question{Key: "/a"}), answer)
	})
}

func TestAnOvertakenReadingIsIgnored(t *testing.T) {
	c := newCallers(t.TempDir(), new(fakeAuth))
	err := c.tracker.readNow(t.Context(), func(ctx context.Context) (*pb.AuthStatusResponse, error) {
		c.tracker.confirm(ctx)
		return &pb.AuthStatusResponse{Header: &pb.ResponseHeader{}, Enabled: false}, nil
	})
	if err != nil || !c.Status().UsersOn || c.MayReadRange("", []byte("k"), nil) == nil {
		t.Errorf("the older reading disabled authentication; error %v", err)
	}
}

func TestLoginCanceledWhileHashingStillEnrollsUser(t *testing.T) {
	c := newCallers(t.TempDir(), new(fakeAuth))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	go func() {
		for c.accounts.hasher.gate.Held() == 0 && retry.Sleep(ctx, time.Millisecond) {
		}
		cancel()
	}()
	c.accounts.enroll(ctx, "token", c.addLogin("token", "alice", "alice's"), "alice's")
	if _, alice := c.accounts.lookup("alice"); len(alice.Hash) == 0 {
		t.Error("the hash was discarded")
	}
}

func TestTokensOfOneUserDoNotEvictOtherUsers(t *testing.T) {
	c := newCallers(t.TempDir(), nil)
	c.addLogin("ann's", "ann", "pw")
	for i := range maxLogins {
		c.addLogin(fmt.Sprint(i), "bob", "pw")
	}
	if c.LoginOf("ann's") == nil || c.LoginOf("0") != nil {
		t.Error("bob's oldest token was not the one forgotten")
	}
}
