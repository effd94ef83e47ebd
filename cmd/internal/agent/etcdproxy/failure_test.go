package etcdproxy

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/cmd/internal/agent/authcache"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/testutil/must"
)

func (r *rig) wantCode(what string, err error, want codes.Code) {
	r.Helper()
	if status.Code(err) != want {
		r.Errorf("%s: got %v; want %v", what, err, want)
	}
}

func TestOnlyRefusalsBeforeExecutionAreRetried(t *testing.T) {
	lost := status.Error(codes.Unavailable, "connection reset")
	for name, c := range map[string]struct {
		caller    caller
		transient func(error) bool
		err       error
		retried   bool
	}{
		"write without a leader":     {caller{}, isNoLeader, rpctypes.ErrGRPCNoLeader, true},
		"caller requires a leader":   {caller{needsLeader: true}, isNoLeader, rpctypes.ErrGRPCNoLeader, false},
		"write of unknown outcome":   {caller{}, isNoLeader, lost, false},
		"write that timed out":       {caller{}, isNoLeader, rpctypes.ErrGRPCTimeout, false},
		"stream that was lost":       {caller{needsLeader: true}, isUnavailable, lost, true},
		"stream at a learner":        {caller{}, isUnavailable, rpctypes.ErrGRPCNotSupportedForLearner, true},
		"stream without permissions": {caller{}, isUnavailable, rpctypes.ErrGRPCPermissionDenied, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			tries, start := 0, time.Now()
			err := c.caller.retry(t.Context(), c.transient, func() error { tries++; return c.err })
			if !errors.Is(err, c.err) || (tries > 1) != c.retried || tries > 10 || time.Since(start) > clusterTimeout {
				t.Errorf("%s: %v after %d tries and %v", name, err, tries, time.Since(start))
			}
		})
	}
}

func TestErrorsAreTranslatedForTheCaller(t *testing.T) {
	p := &Proxy{cfg: Config{Callers: authcache.NewCallers(authcache.Config{}, nil, authcache.DefaultUser{})}}
	needsLeader := p.callerOf(metadata.NewIncomingContext(t.Context(), metadata.Pairs(rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader)))
	for i, c := range [][2]error{
		{caller{}.translateError(rpctypes.ErrGRPCNoLeader), errNoQuorum},
		{needsLeader.translateError(rpctypes.ErrGRPCNoLeader), rpctypes.ErrGRPCNoLeader},
		{caller{}.translateError(rpctypes.ErrGRPCInvalidAuthToken), rpctypes.ErrGRPCUserEmpty},
		{caller{token: "t"}.translateError(rpctypes.ErrGRPCInvalidAuthToken), rpctypes.ErrGRPCInvalidAuthToken},
		{sharedStreamError(io.EOF), errNoResponse},
		{sharedStreamError(status.Error(codes.Canceled, "")), errNoResponse},
		{sharedStreamError(rpctypes.ErrGRPCNoSpace), rpctypes.ErrGRPCNoSpace},
	} {
		if !errors.Is(c[0], c[1]) {
			t.Errorf("case %d: got %v; want %v", i, c[0], c[1])
		}
	}
	if !authcache.IsBadToken(rpctypes.ErrGRPCAuthOldRevision.Error()) || authcache.IsBadToken(rpctypes.ErrGRPCPermissionDenied.Error()) {
		t.Error("isBadToken misclassifies an error")
	}
	gone, cancel := context.WithCancel(t.Context())
	cancel()
	if timeout := status.Error(codes.DeadlineExceeded, ""); !authcache.IsUnreachable(t.Context(), timeout) || authcache.IsUnreachable(gone, timeout) {
		t.Error("a timeout is an outage only while the caller still waits")
	}
}

func TestUnresponsiveUpstreamIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &upstream{queue: make(chan *renewal, 2)}
		l.ctx, l.end = context.WithCancelCause(t.Context())
		first, second := l.submit(t.Context(), 1), l.submit(t.Context(), 2)
		if _, err := first.await(t.Context(), renewalTimeout); !errors.Is(err, errNoResponse) {
			t.Errorf("the first renewal: %v", err)
		}
		if _, err := second.await(t.Context(), time.Hour); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the second renewal: %v", err)
		}
	})
}

func TestAnUnusableAccountsFileAllowsNothing(t *testing.T) {
	r := newRig(t, "app/")
	r.awaitCache(r.put("app/k", "v"))
	r.wantRefusal(r.ctx, "with the cluster", nil)
	r.cutLink()
	r.stop()
	file := r.cfg.path(accountsFile)
	whole := must.Get(os.ReadFile(file))
	r.start()
	for name, data := range map[string][]byte{
		"empty": {}, "truncated": whole[:len(whole)-1], "version": bytes.Replace(whole, []byte("accounts 1"), []byte("accounts 2"), 1),
		"wrong type": fmt.Appendf(nil, "muster etcd accounts 1 %x\n[]", sha256.Sum256([]byte("[]"))), "directory": nil,
	} {
		r.stop()
		must.Get(0, os.RemoveAll(file))
		if data == nil {
			must.Get(0, os.Mkdir(file, 0o700))
		} else {
			must.Get(0, os.WriteFile(file, data, 0o600))
		}
		r.start()
		r.wantRefusal(r.ctx, name, authcache.ErrUnconfirmed)
	}
}

func TestAFailedSaveRemovesTheAccountsAndIsRetried(t *testing.T) {
	r := newRig(t, "app/")
	r.awaitCache(r.put("app/k", "v"))
	must.Get(r.proxy.local.accounts.Refresh(r.ctx))
	file := r.cfg.path(accountsFile)
	must.Get(0, os.MkdirAll(filepath.Join(file+".tmp", "obstacle"), 0o700))
	r.enableUsers()
	r.wantRefusal(r.as("alice"), "alice", nil)
	if _, err := os.Stat(file); err == nil || r.proxy.Status().SaveError == "" {
		t.Fatalf("the outdated file: %v; status: %+v", err, r.proxy.Status())
	}
	must.Get(0, os.RemoveAll(file+".tmp"))
	must.Get(r.proxy.local.accounts.Refresh(r.ctx))
	if !bytes.Contains(must.Get(os.ReadFile(file)), []byte("alice")) || r.proxy.Status().SaveError != "" {
		t.Errorf("the accounts were not saved again: %+v", r.proxy.Status())
	}
}

func TestCacheEnforcesPermissionsDuringOutage(t *testing.T) {
	r := newRig(t, "app/")
	r.enableUsers()
	must.Get(r.direct.RoleGrantPermission(r.root, &pb.AuthRoleGrantPermissionRequest{
		Name: "eve", Perm: &authpb.Permission{PermType: authpb.Permission_WRITE, Key: []byte("app/k")},
	}))
	oldPassword := r.as("bob")
	must.Get(r.direct.UserChangePassword(r.root, &pb.AuthUserChangePasswordRequest{Name: "bob", Password: "new"}))
	newPassword, alice, idle, eve, root := must.Get(r.logIn(r.through, "bob", "new")), r.as("alice"), r.as(
		"alice",
	), r.as("eve"), r.as("root")
	r.awaitCache(r.put("app/k", "v"))
	health := func() int {
		w := httptest.NewRecorder()
		r.proxy.Monitoring().ServeHTTP(w, httptest.NewRequestWithContext(r.ctx, http.MethodGet, "/health", nil))
		return w.Code
	}
	r.cutLink()
	r.await("answers have an age", func() bool { _, stale, _ := r.get(alice, "app/k"); return stale })
	if r.proxy.Status().Copies[0].AgeSeconds == 0 || health() != http.StatusServiceUnavailable {
		t.Errorf("status: %+v; health: %d", r.proxy.Status(), health())
	}
	r.wantStale(newPassword, "app/k", "v")
	r.wantStale(root, "app/k", "v")
	if _, _, err := r.get(oldPassword, "app/k"); err == nil {
		t.Error("the token of an old password may read")
	}
	r.wantRefusal(eve, "a permission to write only", rpctypes.ErrGRPCPermissionDenied)
	r.cfg.Callers.LoginOf(tokenOf(idle)).SetUsed(time.Now().Add(-authcache.TokenIdle - time.Second))
	r.wantRefusal(idle, "an idle token", rpctypes.ErrGRPCInvalidAuthToken)
	_, _, err := r.get(metadata.AppendToOutgoingContext(alice, rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader), "app/k")
	r.wantCode("a read that requires a leader", err, codes.Unavailable)

	// Simulate an agent that saw a change of roles, but lost its connection before it could confirm
	// the accounts.
	must.Get(r.direct.RoleAdd(r.root, &pb.AuthRoleAddRequest{Name: "new"}))
	r.confirmDirectly()
	_, _ = r.proxy.local.accounts.Refresh(r.ctx)
	r.wantRefusal(alice, "an outdated account", authcache.ErrUnconfirmed)
	_, err = r.logIn(r.through, "alice", "alice's")
	r.wantError("a login to an outdated account", err, authcache.ErrUnconfirmed)
	if saved := must.Get(os.ReadFile(r.cfg.path(accountsFile))); bytes.Contains(saved, []byte("alice")) {
		t.Errorf("an outdated account was saved: %s", saved)
	}
}

func TestAChangeOfRolesThroughTheProxyAppliesAtOnce(t *testing.T) {
	r := newRig(t, "app/")
	r.enableUsers()
	alice := r.as("alice")
	r.awaitCache(r.put("app/k", "v"))
	r.wantRefusal(alice, "with her role", nil)
	must.Get(r.through.UserRevokeRole(r.root, &pb.AuthUserRevokeRoleRequest{Name: "alice", Role: "alice"}))
	r.wantRefusal(alice, "without her role", rpctypes.ErrGRPCPermissionDenied)
	_, err := r.logIn(r.through, "alice", "wrong")
	r.wantError("a wrong password", err, rpctypes.ErrGRPCAuthFailed)
}

func TestAForbiddenPrefixDoesNotHideALongerOne(t *testing.T) {
	r := newRig(t, "app/", "app/eve/")
	r.enableUsers()
	r.await("both prefixes are cached", func() bool {
		c := r.proxy.Status().Copies
		return c[0].Revision > 0 && c[1].Revision > 0
	})
	r.stop()
	r.user = "eve"
	r.start()
	rev := r.put("app/eve/k", "new")
	r.put("app/k", "new")
	r.await("one prefix is forbidden and the other current", func() bool {
		c := r.proxy.Status().Copies
		return c[0].Forbidden && c[0].AgeSeconds > 0 && !c[1].Forbidden && c[1].Revision >= rev
	})
	alice := r.as("alice")
	if got, stale, err := r.get(alice, "app/k"); got != "new" || stale {
		t.Errorf("below the forbidden prefix: %q, with an age: %v, %v", got, stale, err)
	}
	r.cutLink()
	r.await("answers have an age", func() bool { _, stale, _ := r.get(alice, "app/eve/k"); return stale })
	r.wantStale(alice, "app/eve/k", "new")
}

func TestRemoveUnusedKeepsConfiguredPrefixes(t *testing.T) {
	dir := t.TempDir()
	kept := map[string]bool{copyName("a"): true, copyName("b"): false, accountsFile: true, "registry.copy": true}
	for name := range kept {
		must.Get(0, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
	}
	must.Get(0, RemoveUnused(dir, []string{"a"}))
	for name, want := range kept {
		if _, err := os.Stat(filepath.Join(dir, name)); (err == nil) != want {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestLimitsAndShutdownReachTheClient(t *testing.T) {
	r := newRig(t)
	r.stop()
	r.cfg.MaxRequestBytes, r.cfg.AdvertiseURL = 1<<10, "http://agent:1"
	r.start()
	_, err := r.through.Put(r.ctx, &pb.PutRequest{Key: make([]byte, 2<<10)})
	r.wantCode("a large request", err, codes.ResourceExhausted)
	r.wantCode("an unknown method", r.through.conn.Invoke(r.ctx, "/a.B/C", &pb.PutRequest{}, &pb.PutResponse{}), codes.Unimplemented)
	r.wantCode("a backup", r.through.conn.Invoke(r.ctx, "/musterpb.Backup/Base", &pb.PutRequest{}, &pb.PutResponse{}), codes.Unimplemented)
	r.wantCode("a Follow stream", r.through.conn.Invoke(r.ctx, "/musterpb.Registry/Follow", &pb.PutRequest{}, &pb.PutResponse{}), codes.Unimplemented)
	got := must.Get(pb.NewClusterClient(r.through.conn).MemberList(
		r.ctx, &pb.MemberListRequest{},
	)).Members[0].ClientURLs
	if got[0] != r.cfg.AdvertiseURL {
		t.Errorf("the member list has %q", got)
	}
	snapshot := func() (err error) {
		for s := must.Get(pb.NewMaintenanceClient(r.through.conn).Snapshot(r.ctx, &pb.SnapshotRequest{})); err == nil; {
			_, err = s.Recv()
		}
		return err
	}
	r.wantError("the end of a snapshot", snapshot(), io.EOF)
	r.enableUsers()
	r.wantError("an anonymous snapshot", snapshot(), rpctypes.ErrGRPCUserEmpty)

	s, _ := r.watch(r.root, 0)
	for _, count := range []func(int64) int64{r.proxy.watches.watchers.Add, r.proxy.watches.open.Add} {
		count(maxWatchers)
		if _, refusal := r.watch(r.root, 0); refusal == "" {
			t.Error("a watch above the limit was accepted")
		}
		count(-maxWatchers)
	}
	r.proxy.Close()
	_, err = s.Recv()
	r.wantError("a watch at the shutdown", err, errStopping)
}

func TestPortAcceptsOnlyItsProtocol(t *testing.T) {
	r := newRig(t)
	id := must.Get(pki.Open(pki.Config{Auto: true, Logger: r.cfg.Logger}, "127.0.0.1"))
	secure := id.Server("h2")
	current := secure.GetConfigForClient
	secure.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		c, err := current(hello)
		c.ClientAuth = tls.RequestClientCert
		return c, err
	}
	l := must.Get(net.Listen("tcp", "127.0.0.1:0"))
	r.proxy.Serve(l, Port{TLS: secure})
	read := func(kv pb.KVClient) error { _, err := kv.Range(r.ctx, &pb.RangeRequest{Key: []byte("k")}); return err }
	overTLS := func(addr string) pb.KVClient {
		c := must.Get(grpc.NewClient(addr, grpc.WithTransportCredentials(credentials.NewTLS(id.Client("127.0.0.1")))))
		t.Cleanup(func() { c.Close() })
		return pb.NewKVClient(c)
	}
	r.wantCode("TLS at the TLS port", read(overTLS(l.Addr().String())), codes.OK)
	r.wantCode("plain text at the TLS port", read(r.dial(l.Addr().String())), codes.Unavailable)
	r.wantCode("TLS at the plain port", read(overTLS(r.addr)), codes.Unavailable)
	r.enableUsers()
	r.wantCode("a user by certificate", read(overTLS(l.Addr().String())), codes.Unauthenticated)
}
