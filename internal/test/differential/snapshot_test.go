package differential

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// Muster and etcd must each restore the complete cluster state from the other's snapshot.
func TestASnapshotWithUsersAndLeasesGoesBothWays(t *testing.T) {
	if opts.etcd == "" {
		t.Skip("no etcd to exchange snapshots with: make differential builds it")
	}
	etcd, ours, home := []string{opts.etcd}, musterCommand(t), scratch(t)
	for _, way := range []struct {
		name              string
		from, restore, to []string
	}{
		{"from etcd to muster", etcd, intoMuster(ours), ours},
		{"from muster to etcd", ours, []string{opts.etcd, "snapshot", "restore"}, etcd},
	} {
		t.Run(way.name, func(t *testing.T) {
			s, err := startServer(t.Context(), "first", way.from, home, 1)
			if err != nil {
				t.Fatal(err)
			}
			defer stop(t, s)
			populate(t, s.members[0])
			root := logIn(t, s.members[0], "root")
			want := inventory(t, root)
			file := filepath.Join(t.TempDir(), "backup.db")
			save(t, root, file)
			if opts.saved != "" && way.from[0] == opts.etcd {
				saveFixture(t, file, want)
			}
			checkRestoredState(t, restored(t, file, way.restore, way.to), want)
		})
	}
}

// savedByEtcd matches the compressed snapshot files, one from each minor version of etcd. Next to
// each snapshot is a file that lists its contents. `make differential-snapshots` writes both files.
const savedByEtcd = "testdata/saved-by-etcd-*.db.gz"

func TestSnapshotsOfEarlierEtcdVersionsRestore(t *testing.T) {
	slot.Parallel(t)
	files, err := filepath.Glob(savedByEtcd)
	if err != nil || len(files) < 3 {
		t.Fatalf("snapshots of etcd 3.5, 3.6 and 3.7: %v, %v", files, err)
	}
	ours := musterCommand(t)
	for _, packed := range files {
		t.Run(filepath.Base(packed), func(t *testing.T) {
			want, err := os.ReadFile(strings.TrimSuffix(packed, ".db.gz") + ".txt")
			if err != nil {
				t.Fatal(err)
			}
			checkRestoredState(t, restored(t, unpack(t, packed), intoMuster(ours), ours), string(want))
		})
	}
}

func intoMuster(muster []string) []string {
	return []string{muster[0], "ctl", "snapshot", "restore", "--bump-revision=0"}
}

// checkRestoredState checks that the member's state, as described by the inventory function, equals
// want. It also checks that permissions are enforced.
func checkRestoredState(t *testing.T, m *member, want string) {
	t.Helper()
	if got := inventory(t, logIn(t, m, "root")); got != want {
		t.Errorf("restored:\n%s\nwant:\n%s", got, want)
	}
	alice := logIn(t, m, "alice")
	if _, err := alice.Put(t.Context(), "/app/k", "3"); err != nil {
		t.Errorf("alice cannot write her key: %v", err)
	}
	if _, err := alice.Get(t.Context(), "theirs"); err == nil {
		t.Error("alice can read another user's key")
	}
}

// saveFixture stores a snapshot and its inventory.
func saveFixture(t *testing.T, file, inventory string) {
	t.Helper()
	db, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var packed bytes.Buffer
	z := gzip.NewWriter(&packed)
	_, err = z.Write(db)
	if err := errors.Join(err, z.Close(), os.WriteFile(opts.saved+".db.gz", packed.Bytes(), 0o600),
		os.WriteFile(opts.saved+".txt", []byte(inventory), 0o600)); err != nil {
		t.Fatal(err)
	}
}

func unpack(t *testing.T, packed string) string {
	t.Helper()
	in, err := os.Open(packed)
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	z, err := gzip.NewReader(in)
	if err != nil {
		t.Fatal(err)
	}
	db, err := io.ReadAll(z)
	file := filepath.Join(t.TempDir(), "backup.db")
	if err := errors.Join(err, os.WriteFile(file, db, 0o600)); err != nil {
		t.Fatal(err)
	}
	return file
}

// populate creates users, roles, leases and some history, and enables authentication.
func populate(t *testing.T, m *member) {
	t.Helper()
	c, ctx := connect(t, m, clientv3.Config{}), t.Context()
	var errs []error
	did := func(_ any, err error) { errs = append(errs, err) }
	for _, ttl := range []int64{600, 3600} {
		l, err := c.Grant(ctx, ttl)
		did(l, err)
		if err == nil && ttl == 600 {
			did(c.Put(ctx, "/app/leased", "v", clientv3.WithLease(l.ID)))
		}
	}
	for _, value := range []string{"1", "2"} {
		did(c.Put(ctx, "/app/k", value))
		did(c.Put(ctx, "gone", value))
	}
	did(c.Delete(ctx, "gone"))
	did(c.Put(ctx, "theirs", ""))
	did(c.RoleAdd(ctx, "app"))
	did(c.RoleGrantPermission(ctx, "app", "/app/", "/app0", clientv3.PermissionType(clientv3.PermReadWrite)))
	did(c.RoleGrantPermission(ctx, "app", "one", "", clientv3.PermissionType(clientv3.PermRead)))
	for user, role := range map[string]string{"root": "root", "alice": "app"} {
		did(c.UserAdd(ctx, user, user+"'s"))
		did(c.UserGrantRole(ctx, user, role))
	}
	did(c.UserAddWithOptions(ctx, "bob", "", &clientv3.UserAddOptions{NoPassword: true}))
	did(c.AuthEnable(ctx))
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func connect(t *testing.T, m *member, cfg clientv3.Config) *clientv3.Client {
	t.Helper()
	cfg.Endpoints = []string{m.Client}
	var c *clientv3.Client
	err := cluster.Poll(t.Context(), requestTimeout, 20*time.Millisecond, func() (err error) {
		c, err = clientv3.New(cfg) // fails while the member is starting
		return err
	})
	if err != nil {
		t.Fatalf("%v\n%s", err, m.logTail())
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func logIn(t *testing.T, m *member, user string) *clientv3.Client {
	t.Helper()
	return connect(t, m, clientv3.Config{Username: user, Password: user + "'s", DialTimeout: time.Minute})
}

// inventory describes all state that root can read.
func inventory(t *testing.T, c *clientv3.Client) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), requestTimeout)
	defer cancel()
	var b strings.Builder
	note := func(err error, format string, args ...any) {
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(&b, format+"\n", args...)
	}
	kvs, err := c.Get(ctx, "", clientv3.WithFromKey())
	note(err, "revision %d", kvs.Header.GetRevision())
	for _, kv := range kvs.Kvs {
		note(nil, "%q = %q, lease %x, created %d, written %d, version %d", kv.Key, kv.Value, kv.Lease, kv.CreateRevision, kv.ModRevision, kv.Version)
	}
	status, err := c.AuthStatus(ctx)
	note(err, "users on: %t, revision %d", status.Enabled, status.AuthRevision)
	users, err := c.UserList(ctx)
	note(err, "users %v", users.Users)
	for _, name := range users.Users {
		u, err := c.UserGet(ctx, name)
		note(err, "%s has %v", name, u.Roles)
	}
	roles, err := c.RoleList(ctx)
	note(err, "roles %v", roles.Roles)
	for _, name := range roles.Roles {
		r, err := c.RoleGet(ctx, name)
		note(err, "role %s", name)
		for _, p := range r.Perm {
			note(nil, "opens %q to %q, %s", p.Key, p.RangeEnd, p.PermType)
		}
	}
	leases, err := c.Leases(ctx)
	note(err, "%d leases", len(leases.Leases))
	var told []string
	for _, l := range leases.Leases {
		ttl, err := c.TimeToLive(ctx, l.ID, clientv3.WithAttachedKeys())
		if err != nil {
			t.Fatal(err)
		}
		told = append(told, fmt.Sprintf("%x of %d s holds %s", l.ID, ttl.GrantedTTL, ttl.Keys))
	}
	slices.Sort(told)
	return b.String() + strings.Join(told, "\n")
}

func save(t *testing.T, c *clientv3.Client, path string) {
	t.Helper()
	from, err := c.Snapshot(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer from.Close()
	to, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := io.Copy(to, from); err != nil {
		t.Fatal(err)
	}
	if err := to.Close(); err != nil {
		t.Fatal(err)
	}
}

// restored restores a snapshot file by running the command line "restore". It then starts a member
// on the restored data by running the command line "command", and returns that member.
func restored(t *testing.T, file string, restore, command []string) *member {
	t.Helper()
	m := newMember(cluster.NewMember(t, "m0"))
	args := append(restore[1:len(restore):len(restore)], file, "--data-dir="+m.Dir,
		"--name="+m.Name, cluster.InitialCluster(m.Member), "--initial-advertise-peer-urls="+m.URL(m.Peer))
	if out, err := exec.CommandContext(t.Context(), restore[0], args...).CombinedOutput(); err != nil {
		t.Fatalf("%v: %v\n%s", args, err, out)
	}
	if err := m.start(command, m.Member); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { stop(t, &server{members: []*member{m}}) })
	return m
}
