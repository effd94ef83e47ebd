package upgrade

import (
	"archive/tar"
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/compat"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

const (
	// storedAt is the flag that sets the peer URL stored in the recorded data. The member listens
	// on a different address.
	storedAt  = "--initial-advertise-peer-urls=http://127.0.0.1:2380"
	rootsWord = "open sesame"
	agentFile = "lease: {ttl: 1h, file: %s}\nnode: {name: h1, addr: 10.0.0.1}\nstore: {endpoints: [%q]%s}\napi: {http: %q}\nservices: [{name: web, ports: {http: 80}, tags: [v2]}]\n"
)

// TestRecordReleasedData archives the files that the binary stores, with a listing of their
// contents. See make record-release.
func TestRecordReleasedData(t *testing.T) {
	if compat.Recording() == "" {
		t.Skip("for releases: make record-release")
	}
	slot.Parallel(t)
	dir := t.TempDir()
	m := harness.NewMember(t, "m1", storedAt, "--initial-cluster=m1=http://127.0.0.1:2380")
	m.Dir = filepath.Join(dir, "data")
	m.Start(t)
	cl := harness.Connect(t, m.Client)
	for i := range 4 {
		harness.Put(t, cl, "app/changed", fmt.Sprint("value ", i))
	}
	harness.Put(t, cl, "app/deleted", "soon")
	harness.Put(t, cl, "app/binary", "\x00\xff")
	harness.Must[*clientv3.DeleteResponse](t)(cl.Delete(t.Context(), "app/deleted"))
	harness.Must[*clientv3.CompactResponse](t)(cl.Compact(t.Context(), 5))
	lease := harness.Must[*clientv3.LeaseGrantResponse](t)(cl.Grant(t.Context(), 1_000_000)).ID
	harness.Must[*clientv3.TxnResponse](t)(cl.Txn(t.Context()).Then(clientv3.OpPut("app/leased", "1",
		clientv3.WithLease(lease)), clientv3.OpPut("app/too", "2")).Commit())
	user := ""
	if _, err := cl.RoleAdd(t.Context(), "reader"); err == nil { // 0.1.0 has no authentication
		user = ", user: root, password_file: " + filepath.Join(dir, "password")
		for _, err := range []error{
			os.WriteFile(filepath.Join(dir, "password"), []byte(rootsWord), 0o600),
			harness.ErrorOf(cl.RoleGrantPermission(t.Context(), "reader", "app/", "app0",
				clientv3.PermissionType(clientv3.PermRead))),
			harness.ErrorOf(cl.UserAdd(t.Context(), "anne", "secret")),
			harness.ErrorOf(cl.UserGrantRole(t.Context(), "anne", "reader")),
			harness.ErrorOf(cl.UserAdd(t.Context(), "root", rootsWord)),
			harness.ErrorOf(cl.UserGrantRole(t.Context(), "root", "root")),
			harness.ErrorOf(cl.AuthEnable(t.Context())),
		} {
			if err != nil {
				t.Fatal(err)
			}
		}
		cl = asUser(t, m.Client, "root", rootsWord)
	}
	agent := startAgent(t, filepath.Join(dir, "lease"), m.Client, user)
	agent.Kill()
	snapshot := harness.Must[io.ReadCloser](t)(cl.Snapshot(t.Context()))
	db := harness.Must[[]byte](t)(io.ReadAll(snapshot))
	all := dumpContents(t, cl)
	m.Stop(t)
	to := filepath.Join(compat.Folder(t), compat.Recording())
	for _, err := range []error{
		os.WriteFile(filepath.Join(dir, "snapshot.db"), db, 0o600),
		pack(filepath.Join(to, "stored.tar.gz"), dir),
		os.WriteFile(filepath.Join(to, "stored.txt"), []byte(all), 0o644), //nolint:gosec // the records are public
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
}

func TestDataOfEarlierReleasesOpens(t *testing.T) {
	slot.Parallel(t)
	for _, release := range compat.Releases(t) {
		t.Run(release, func(t *testing.T) {
			slot.Parallel(t)
			dir := t.TempDir()
			if err := unpack(filepath.Join(compat.Folder(t), release, "stored.tar.gz"), dir); err != nil {
				t.Fatal(err)
			}
			want := string(harness.Read(t, filepath.Join(compat.Folder(t), release, "stored.txt")))

			m := harness.NewMember(t, "m1", storedAt, "--initial-cluster=m1=http://127.0.0.1:2380")
			m.Dir = filepath.Join(dir, "data")
			m.Start(t)
			cl := asUser(t, m.Client, "root", rootsWord)
			if got := dumpContents(t, cl); got != want {
				t.Errorf("the data directory had\n%s\nand has\n%s", want, got)
			}
			before := harness.Get(t, cl, "/muster/", clientv3.WithPrefix()).Kvs
			user := ""
			if _, err := os.Stat(filepath.Join(dir, "password")); err == nil {
				user = ", user: root, password_file: " + filepath.Join(dir, "password")
			}
			agent := startAgent(t, filepath.Join(dir, "lease"), m.Client, user)
			for _, kv := range before {
				now := harness.Get(t, cl, string(kv.Key)).Kvs
				if len(now) != 1 || now[0].Lease != kv.Lease || now[0].CreateRevision != kv.CreateRevision {
					t.Errorf("after restarting the registrar with the old lease file: got %v, was %v", now, kv)
				}
			}
			agent.Kill()
			m.Stop(t)

			r := harness.NewMember(t, "m1", storedAt, "--initial-cluster=m1=http://127.0.0.1:2380")
			r.Dir = filepath.Join(dir, "restored")
			if res := harness.RunProgram(t, nil, "", harness.Muster, "ctl", "snapshot", "restore",
				filepath.Join(dir, "snapshot.db"), "--bump-revision=0", "--mark-compacted=false", "--data-dir",
				r.Dir, "--name=m1", storedAt,
				"--initial-cluster=m1=http://127.0.0.1:2380"); res.Code != 0 {
				t.Fatal(res.Stderr)
			}
			r.Start(t)
			if got := dumpContents(t, asUser(t, r.Client, "root", rootsWord)); got != want {
				t.Errorf("the snapshot had\n%s\nand has\n%s", want, got)
			}
		})
	}
}

// asUser returns a client that logs in if authentication is enabled.
func asUser(t *testing.T, endpoint, name, password string) *clientv3.Client {
	t.Helper()
	cl, err := clientv3.New(clientv3.Config{
		Endpoints: []string{endpoint}, DialTimeout: harness.WaitTimeout, Username: name, Password: password,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cl.Close() })
	return cl
}

// startAgent starts a registrar and waits until it has registered its service.
func startAgent(t *testing.T, lease, endpoint, user string) *harness.Process {
	t.Helper()
	api := harness.FreePort(t)
	file := filepath.Join(t.TempDir(), "registrar.yaml")
	if err := os.WriteFile(file, fmt.Appendf(nil, agentFile, lease, endpoint, user, api), 0o600); err != nil {
		t.Fatal(err)
	}
	agent := harness.Start(t, program.NewOutput(), "", nil, harness.Muster, "registrar", "--config", file)
	harness.Eventually(t, "web is registered", func() bool {
		r, err := http.Get("http://" + api + "/ready")
		if err != nil {
			return false
		}
		r.Body.Close()
		return r.StatusCode == http.StatusOK
	})
	return agent
}

// dumpContents returns all state that a client can read: every revision, the leases and the users.
func dumpContents(t *testing.T, cl *clientv3.Client) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
	defer cancel()
	var b strings.Builder
	for rev := harness.Must[*clientv3.GetResponse](t)(cl.Get(ctx, "x")).Header.Revision; rev > 0; rev-- {
		r, err := cl.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(rev))
		if errors.Is(err, rpctypes.ErrCompacted) {
			fmt.Fprintf(&b, "revision %d: compacted\n", rev)
			break
		} else if err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(&b, "revision %d\n", rev)
		for _, kv := range r.Kvs {
			fmt.Fprintf(&b, "  %s = %q, created %d, changed %d, version %d, lease %x\n", kv.Key, kv.Value, kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease)
		}
	}
	leases := harness.Must[*clientv3.LeaseLeasesResponse](t)(cl.Leases(ctx)).Leases
	slices.SortFunc(leases, func(a, b clientv3.LeaseStatus) int { return cmp.Compare(a.ID, b.ID) })
	for _, l := range leases {
		info := harness.Must[*clientv3.LeaseTimeToLiveResponse](t)(cl.TimeToLive(ctx,
			l.ID, clientv3.WithAttachedKeys()))
		fmt.Fprintf(&b, "lease %x of %v: %q\n", l.ID, time.Duration(info.GrantedTTL)*time.Second, info.Keys)
	}
	users, err := cl.UserList(ctx)
	if err != nil {
		return b.String() // 0.1.0 has no users
	}
	for _, u := range users.Users {
		fmt.Fprintf(&b, "user %s: %v\n", u, harness.Must[*clientv3.AuthUserGetResponse](t)(cl.UserGet(ctx, u)).Roles)
	}
	for _, r := range harness.Must[*clientv3.AuthRoleListResponse](t)(cl.RoleList(ctx)).Roles {
		// protobuf prints one or two spaces between fields, depending on a hash of the binary.
		permissions := fmt.Sprint(harness.Must[*clientv3.AuthRoleGetResponse](t)(cl.RoleGet(ctx, r)).Perm)
		fmt.Fprintf(&b, "role %s: %s\n", r, strings.ReplaceAll(permissions, "  ", " "))
	}
	if alarms := harness.Must[*clientv3.AlarmResponse](t)(cl.AlarmList(ctx)).Alarms; len(alarms) > 0 {
		fmt.Fprintln(&b, "alarms", alarms)
	}
	return b.String()
}

func pack(file, dir string) error {
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return err
	}
	f, err := os.Create(file)
	if err != nil {
		return err
	}
	defer f.Close()
	z, err := gzip.NewWriterLevel(f, gzip.BestCompression)
	if err != nil {
		return err
	}
	to := tar.NewWriter(z)
	return errors.Join(to.AddFS(os.DirFS(dir)), to.Close(), z.Close())
}

func unpack(file, dir string) error {
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	if err != nil {
		return err
	}
	for from := tar.NewReader(z); ; {
		h, err := from.Next()
		if errors.Is(err, io.EOF) {
			return filepath.WalkDir(dir, adoptLeaseFile)
		} else if err != nil {
			return err
		}
		path := filepath.Join(dir, filepath.FromSlash(h.Name)) //nolint:gosec // our own archive
		if h.Typeflag == tar.TypeDir {
			err = os.MkdirAll(path, 0o700)
		} else if err = os.MkdirAll(filepath.Dir(path), 0o700); err == nil {
			var b []byte
			if b, err = io.ReadAll(from); err == nil {
				// The log ends in preallocated zeros. Write them as a hole in a sparse file.
				err = errors.Join(os.WriteFile(path, bytes.TrimRight(b, "\x00"), 0o600), os.Truncate(path, h.Size))
			}
		}
		if err != nil {
			return err
		}
	}
}

// adoptLeaseFile makes the lease file whose lock is at path look as if it had been written here.
// Since 0.4.0 it names the boot and the lock's inode, so that a cloned host takes a new lease.
func adoptLeaseFile(path string, entry fs.DirEntry, err error) error {
	lease, isLock := strings.CutSuffix(path, ".lock")
	if err != nil || !isLock {
		return err
	}
	info, err := entry.Info()
	if err != nil {
		return err
	}
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // Linux only
	host := fmt.Appendf(nil, `"host":"%.8x"`, sha256.Sum256(fmt.Append(boot, info.Sys().(*syscall.Stat_t).Ino)))
	for _, file := range []string{lease, lease + ".checks"} {
		if text, readErr := os.ReadFile(file); readErr == nil {
			err = errors.Join(err, os.WriteFile(file, regexp.MustCompile(`"host":"\w+"`).ReplaceAll(text, host), 0o600))
		}
	}
	return err
}
