package e2e

import (
	"archive/tar"
	"compress/bzip2"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// unpackEtcd lays out the data directory of a real etcd that was killed right after its last write, which its log alone has: it writes its
// database ten times a second.
func unpackEtcd(t *testing.T, file string) (dir string) {
	t.Helper()
	f := must[*os.File](t)(os.Open(file))
	defer f.Close()
	dir = t.TempDir()
	for r := tar.NewReader(bzip2.NewReader(f)); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return dir
		}
		if err != nil {
			t.Fatal(err)
		}
		to := filepath.Join(dir, h.Name)
		if h.Typeflag == tar.TypeDir {
			err = os.MkdirAll(to, 0o700)
		} else if out, oerr := os.Create(to); oerr == nil {
			_, err = io.Copy(out, r)
			err = errors.Join(err, out.Close())
		} else {
			err = oerr
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// The directories were left by: put a 1, put a 2, put gone x, del gone, compaction 3, put leased v (lease of 3600 s), a role app for app/, users root (secret) and anne
// (pass, app), auth enable, put app/1 to app/8 as anne, and a txn as root that found a to be 2 and put a 3 and last x.
func TestTheDataDirectoryOfEtcdIsTakenOver(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("testdata/etcd/killed-*.tar.bz2")
	if err != nil || len(files) != 3 {
		t.Fatalf("%v, %v", files, err)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			m := newMember(t, "m1")
			flags := []string{"--data-dir=" + m.Dir, "--name=m1", "--initial-advertise-peer-urls=http://" + m.Peer}
			r := runProgram(t, nil, "", muster, append([]string{"import", unpackEtcd(t, file)}, flags...)...)
			if r.code != 0 || !strings.Contains(r.stdout, "goes on at revision 15\n") {
				t.Fatalf("exit code %d, %s%s", r.code, r.stdout, r.stderr)
			}
			m.Start(t)
			as := func(name, password string) *clientv3.Client {
				cl := must[*clientv3.Client](t)(clientv3.New(clientv3.Config{Endpoints: []string{m.Client}, Username: name, Password: password, DialTimeout: patience}))
				t.Cleanup(func() { cl.Close() })
				return cl
			}
			root, anne := as("root", "secret"), as("anne", "pass")
			for key, want := range map[string]string{"a": "3", "last": "x", "app/1": "v1", "app/8": "v8", "leased": "v"} {
				if kvs := get(t, root, key).Kvs; len(kvs) != 1 || string(kvs[0].Value) != want {
					t.Errorf("%s is %v, want %q", key, kvs, want)
				}
			}
			if kvs := get(t, root, "a", clientv3.WithRev(5)).Kvs; len(kvs) != 1 || string(kvs[0].Value) != "2" || kvs[0].Version != 2 {
				t.Errorf("a was %v at revision 5", kvs)
			}
			lease := clientv3.LeaseID(get(t, root, "leased").Kvs[0].Lease)
			if ttl, err := root.TimeToLive(within(t, patience), lease, clientv3.WithAttachedKeys()); err != nil || ttl.GrantedTTL != 3600 || len(ttl.Keys) != 1 {
				t.Errorf("the lease: %v, %v", ttl, err)
			}
			put(t, anne, "app/9", "v9")
			if _, err := anne.Put(within(t, patience), "a", "4"); err == nil {
				t.Error("anne may write what isn't hers")
			}
		})
	}
	requireRefusal(t, runProgram(t, nil, "", muster, "import", t.TempDir(), "--data-dir="+t.TempDir()), 1, "no data directory of etcd", "member")
}
