package e2e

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

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/recipes/rpc/v3lockpb"
)

// One token is valid on all members, and snapshots include users. Login secrets are never written
// to disk.
func TestUsersAreReplicatedAndIncludedInSnapshots(t *testing.T) {
	const password = "correct horse battery"
	c := startCluster(t, 3, "--bcrypt-cost=4", "--unsafe-no-fsync")
	anybody := connect(t, c.Endpoints()...)
	ctx := within(t, time.Minute)
	must[*clientv3.PutResponse](t)(anybody.Put(ctx, "theirs", "1"))
	must[*clientv3.PutResponse](t)(anybody.Put(ctx, "a/1", "1"))
	for _, user := range []string{"root", "alice"} {
		must[*clientv3.AuthUserAddResponse](t)(anybody.UserAdd(ctx, user, password))
	}
	must[*clientv3.AuthUserGrantRoleResponse](t)(anybody.UserGrantRole(ctx, "root", "root"))
	must[*clientv3.AuthRoleAddResponse](t)(anybody.RoleAdd(ctx, "app"))
	must[*clientv3.AuthRoleGrantPermissionResponse](t)(anybody.RoleGrantPermission(ctx, "app", "a/", "a0", clientv3.PermissionType(clientv3.PermReadWrite)))
	must[*clientv3.AuthUserGrantRoleResponse](t)(anybody.UserGrantRole(ctx, "alice", "app"))
	must[*clientv3.AuthEnableResponse](t)(anybody.AuthEnable(ctx))

	login := must[*clientv3.AuthenticateResponse](t)(connect(t, c.Members[0].Client).Authenticate(ctx, "alice", password))
	asAlice := metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, login.Token)
	for _, m := range c.Members {
		cl := connect(t, m.Client)
		if r, err := cl.Get(asAlice, "a/1"); err != nil || len(r.Kvs) != 1 {
			t.Errorf("%s: alice reads her key: %v, %v", m.Name, r, err)
		}
		_, err := cl.Get(asAlice, "theirs")
		requireError(t, m.Name+": another's key", err, rpctypes.ErrPermissionDenied)
		_, err = cl.Put(ctx, "a/1", "2")
		requireError(t, m.Name+": an anonymous put", err, rpctypes.ErrUserEmpty)
	}

	backup := filepath.Join(t.TempDir(), "backup.db")
	dir := filepath.Join(t.TempDir(), "restored")
	for _, args := range [][]string{
		{"--endpoints", c.Members[1].Client, "--user", "root:" + password, "snapshot", "save", backup},
		{"snapshot", "restore", backup, "--data-dir", dir},
	} {
		if r := runProgram(t, nil, "", muster, append([]string{"ctl"}, args...)...); r.code != 0 {
			t.Fatalf("%v: %s", args, r.stderr)
		}
	}
	for _, m := range c.Members {
		m.Stop(t)
		requireNowhere(t, m.Dir, password, login.Token[:40])
	}
	client := freePort(t)
	m := &Member{Member: cluster.Member{Name: "restored", Client: client}}
	m.Process = start(t, c.Members[0].Output, t.TempDir(), nil, muster, "server", "--data-dir="+dir, "--listen-client-urls=http://"+client,
		"--listen-peer-urls=http://127.0.0.1:0", "--initial-advertise-peer-urls=http://127.0.0.1:2380", "--dns-listen=")
	m.AwaitReady(t)
	cl := connect(t, client)
	_, err := cl.Get(ctx, "a/1")
	requireError(t, "an anonymous request after a restore", err, rpctypes.ErrUserEmpty)
	login = must[*clientv3.AuthenticateResponse](t)(cl.Authenticate(ctx, "alice", password))
	must[*clientv3.GetResponse](t)(cl.Get(metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, login.Token), "a/1"))
	m.Stop(t)
}

// No member serves a request before authentication is enabled. The password file is used only at
// bootstrap.
func TestBootstrapWithAuthEnabled(t *testing.T) {
	path := buildEtcdctl(t)
	file := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(file, []byte("open sesame\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	c := startCluster(t, 3, "--initial-root-password-file="+file, "--bcrypt-cost=4", "--unsafe-no-fsync")
	for _, m := range c.Members {
		e := etcdctl{path, m.Client}
		e.fails(t, 1, "user name is empty", "get", "k")
		e.want(t, "OK\n", "--user=root:open sesame", "put", "k", "v")
	}
	// Once disabled, authentication stays disabled, even if a member restarts with
	// --initial-root-password-file.
	m := c.Members[0]
	e := etcdctl{path, m.Client}
	e.want(t, "Authentication Disabled\n", "--user=root:open sesame", "auth", "disable")
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	m.Stop(t)
	m.Start(t)
	e.want(t, "k\nv\n", "get", "k")
}

// A client certificate identifies its user on every API. In this test, the name in the member's own
// certificate is also a user name. If an internal proxy presented that certificate, every caller
// would become root (CVE-2018-16886).
func TestCertificateAuthenticatesOnlyItsHolder(t *testing.T) {
	d := issue(t, "m1")
	d.Run(t, "issue", "client", "root")
	c := newCluster(t, 1, "--unsafe-no-fsync")
	c.Secure(d)
	m := c.Members[0]
	m.Args = append(m.Args, "--listen-client-urls=https://"+m.Client+",http://"+m.Client)
	m.Start(t)
	ctl := func(user string, args ...string) result {
		return runProgram(t, nil, "", muster, slices.Concat([]string{"ctl", "--endpoints", "https://" + m.Client}, d.User(user).ClientFlags(""), args)...)
	}
	for _, args := range []string{
		"user add root --no-password", "user add m1 --no-password", "user add anne --no-password", "role add app",
		"role grant-permission app readwrite /app/ --prefix", "user grant-role anne app", "user grant-role root root", "user grant-role m1 root",
		"auth enable", "put /theirs 1",
	} {
		if r := ctl("root", strings.Fields(args)...); r.code != 0 {
			t.Fatalf("%s: %s", args, r.stderr)
		}
	}
	if r := ctl("anne", "put", "/app/k", "v"); r.code != 0 {
		t.Errorf("anne writes her key: %s", r.stderr)
	}
	if r := ctl("anne", "get", "/theirs"); r.code == 0 || !strings.Contains(r.stderr, "permission denied") {
		t.Errorf("anne reads another user's key: %d %s%s", r.code, r.stdout, r.stderr)
	}

	anne := must[*clientv3.Client](t)(clientv3.New(clientv3.Config{Endpoints: []string{"https://" + m.Client}, TLS: d.User("anne").Config(t), DialTimeout: waitTimeout}))
	defer anne.Close()
	anybody, ctx := connect(t, m.Client), within(t, time.Minute)
	lock := func(c *clientv3.Client, name string) error {
		_, err := v3lockpb.NewLockClient(c.ActiveConnection()).Lock(ctx, &v3lockpb.LockRequest{Name: []byte(name)})
		return rpctypes.Error(err)
	}
	if err := lock(anne, "/app/lock"); err != nil {
		t.Errorf("anne cannot lock a key in her range: %v", err)
	}
	requireError(t, "anne locks another user's key", lock(anne, "/theirs"), rpctypes.ErrPermissionDenied)
	requireError(t, "an anonymous lock request", lock(anybody, "/app/other"), rpctypes.ErrUserEmpty)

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
