package security

import (
	"bytes"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/rpc/v3lockpb"
)

// One token is valid on all members, and snapshots include users. Login secrets are never written
// to disk.
func TestUsersAreReplicatedAndIncludedInSnapshots(t *testing.T) {
	slot.Parallel(t)
	const password = "correct horse battery"
	c := harness.StartCluster(t, 3, "--bcrypt-cost=4", "--unsafe-no-fsync")
	anybody := harness.Connect(t, c.Endpoints()...)
	ctx := harness.Within(t, time.Minute)
	harness.Must[*clientv3.PutResponse](t)(anybody.Put(ctx, "theirs", "1"))
	harness.Must[*clientv3.PutResponse](t)(anybody.Put(ctx, "a/1", "1"))
	for _, user := range []string{"root", "alice"} {
		harness.Must[*clientv3.AuthUserAddResponse](t)(anybody.UserAdd(ctx, user, password))
	}
	harness.Must[*clientv3.AuthUserGrantRoleResponse](t)(anybody.UserGrantRole(ctx, "root", "root"))
	harness.Must[*clientv3.AuthRoleAddResponse](t)(anybody.RoleAdd(ctx, "app"))
	harness.Must[*clientv3.AuthRoleGrantPermissionResponse](t)(anybody.RoleGrantPermission(ctx, "app", "a/", "a0",
		clientv3.PermissionType(clientv3.PermReadWrite)))
	harness.Must[*clientv3.AuthUserGrantRoleResponse](t)(anybody.UserGrantRole(ctx, "alice", "app"))
	harness.Must[*clientv3.AuthEnableResponse](t)(anybody.AuthEnable(ctx))

	login := harness.Must[*clientv3.AuthenticateResponse](t)(harness.Connect(t, c.Members[0].Client).Authenticate(ctx,
		"alice", password))
	asAlice := metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, login.Token)
	for _, m := range c.Members {
		cl := harness.Connect(t, m.Client)
		if r, err := cl.Get(asAlice, "a/1"); err != nil || len(r.Kvs) != 1 {
			t.Errorf("%s: alice reads her key: %v, %v", m.Name, r, err)
		}
		_, err := cl.Get(asAlice, "theirs")
		harness.RequireError(t, m.Name+": another's key", err, rpctypes.ErrPermissionDenied)
		_, err = cl.Put(ctx, "a/1", "2")
		harness.RequireError(t, m.Name+": an anonymous put", err, rpctypes.ErrUserEmpty)
	}

	backup := filepath.Join(t.TempDir(), "backup.db")
	dir := filepath.Join(t.TempDir(), "restored")
	for _, args := range [][]string{
		{"--endpoints", c.Members[1].Client, "--user", "root:" + password, "snapshot", "save", backup},
		{"snapshot", "restore", backup, "--data-dir", dir},
	} {
		if r := harness.RunProgram(t, nil, "", harness.Muster, append([]string{"ctl"}, args...)...); r.Code != 0 {
			t.Fatalf("%v: %s", args, r.Stderr)
		}
	}
	for _, m := range c.Members {
		m.Stop(t)
		requireNowhere(t, m.Dir, password, login.Token[:40])
	}
	client := harness.FreePort(t)
	m := &harness.Member{Name: "restored", Client: client}
	m.Process = harness.Start(t, c.Members[0].Output, t.TempDir(), nil, harness.Muster, "server", "--data-dir="+dir,
		"--listen-client-urls=http://"+client,
		"--listen-peer-urls=http://127.0.0.1:0", "--initial-advertise-peer-urls=http://127.0.0.1:2380", "--dns-listen=")
	m.AwaitReady(t)
	cl := harness.Connect(t, client)
	_, err := cl.Get(ctx, "a/1")
	harness.RequireError(t, "an anonymous request after a restore", err, rpctypes.ErrUserEmpty)
	login = harness.Must[*clientv3.AuthenticateResponse](t)(cl.Authenticate(ctx, "alice", password))
	harness.Must[*clientv3.GetResponse](t)(
		cl.Get(metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, login.Token), "a/1"))
	m.Stop(t)
}

// No member serves a request before authentication is enabled. The password file is used only at
// bootstrap.
func TestBootstrapWithAuthEnabled(t *testing.T) {
	slot.Parallel(t)
	path := prereq.Helper(t, "etcdctl")
	file := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(file, []byte("open sesame\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	c := harness.StartCluster(t, 3, "--initial-root-password-file="+file, "--bcrypt-cost=4", "--unsafe-no-fsync")
	for _, m := range c.Members {
		e := harness.Etcdctl{Path: path, Endpoints: m.Client}
		e.Fails(t, 1, "user name is empty", "get", "k")
		e.Want(t, "OK\n", "--user=root:open sesame", "put", "k", "v")
	}
	// Once disabled, authentication stays disabled, even if a member restarts with
	// --initial-root-password-file.
	m := c.Members[0]
	e := harness.Etcdctl{Path: path, Endpoints: m.Client}
	e.Want(t, "Authentication Disabled\n", "--user=root:open sesame", "auth", "disable")
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	m.Stop(t)
	m.Start(t)
	e.Want(t, "k\nv\n", "get", "k")
}

// A client certificate identifies its user on every API. In this test, the name in the member's own
// certificate is also a user name. If an internal proxy presented that certificate, every caller
// would become root (CVE-2018-16886).
func TestCertificateAuthenticatesOnlyItsHolder(t *testing.T) {
	slot.Parallel(t)
	d := harness.IssueCertificates(t, "m1")
	d.Run(t, "issue", "client", "root")
	c := harness.NewCluster(t, 1, "--unsafe-no-fsync")
	c.Secure(d)
	m := c.Members[0]
	m.Args = append(m.Args, "--listen-client-urls=https://"+m.Client+",http://"+m.Client)
	m.Start(t)
	ctl := func(user string, args ...string) harness.Result {
		return harness.RunProgram(t, nil, "", harness.Muster,
			slices.Concat([]string{"ctl", "--endpoints", "https://" + m.Client}, d.User(user).ClientFlags(""), args)...)
	}
	for _, args := range []string{
		"user add root --no-password", "user add m1 --no-password", "user add anne --no-password", "role add app",
		"role grant-permission app readwrite /app/ --prefix", "user grant-role anne app", "user grant-role root root", "user grant-role m1 root",
		"auth enable", "put /theirs 1",
	} {
		if r := ctl("root", strings.Fields(args)...); r.Code != 0 {
			t.Fatalf("%s: %s", args, r.Stderr)
		}
	}
	if r := ctl("anne", "put", "/app/k", "v"); r.Code != 0 {
		t.Errorf("anne writes her key: %s", r.Stderr)
	}
	if r := ctl("anne", "get", "/theirs"); r.Code == 0 || !strings.Contains(r.Stderr, "permission denied") {
		t.Errorf("anne reads another user's key: %d %s%s", r.Code, r.Stdout, r.Stderr)
	}

	anne := harness.Must[*clientv3.Client](t)(clientv3.New(clientv3.Config{
		Endpoints: []string{"https://" + m.Client}, TLS: d.User("anne").Config(t), DialTimeout: harness.WaitTimeout,
	}))
	defer anne.Close()
	anybody, ctx := harness.Connect(t, m.Client), harness.Within(t, time.Minute)
	lock := func(c *clientv3.Client, name string) error {
		_, err := v3lockpb.NewLockClient(c.ActiveConnection()).Lock(ctx, &v3lockpb.LockRequest{Name: []byte(name)})
		return rpctypes.Error(err)
	}
	if err := lock(anne, "/app/lock"); err != nil {
		t.Errorf("anne cannot lock a key in her range: %v", err)
	}
	harness.RequireError(t, "anne locks another user's key", lock(anne, "/theirs"), rpctypes.ErrPermissionDenied)
	harness.RequireError(t, "an anonymous lock request", lock(anybody, "/app/other"), rpctypes.ErrUserEmpty)

	web := &http.Client{Transport: &http.Transport{TLSClientConfig: d.User("anne").Config(t), DisableKeepAlives: true}}
	for url, want := range map[string]int{
		"https://" + m.Client + "/v2/keys/app/k": 200, "https://" + m.Client + "/v2/keys/theirs": 401, "https://" + m.Client + "/v1/services": 403,
		"http://" + m.Client + "/v2/keys/app/k": 401, "http://" + m.Client + "/v2/keys/theirs": 401, "http://" + m.Client + "/v1/services": 401,
	} {
		r, err := web.Get(url)
		if err != nil {
			t.Fatal(err)
		}
		r.Body.Close()
		if r.StatusCode != want {
			t.Errorf("%s: %s, want %d", url, r.Status, want)
		}
	}
}

// requireNowhere fails the test if any file under dir contains one of the secrets.
func requireNowhere(t *testing.T, dir string, secrets ...string) {
	t.Helper()
	files := 0
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		b, err := os.ReadFile(path)
		for _, s := range secrets {
			if bytes.Contains(b, []byte(s)) {
				t.Errorf("found %q in %s", s, path)
			}
		}
		files++
		return err
	})
	if err != nil || files == 0 {
		t.Fatalf("%d files read: %v", files, err)
	}
}
