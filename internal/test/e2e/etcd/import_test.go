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

// unpackEtcd extracts the data directory of a real etcd that was killed right after its last write.
// That write is only in the log, because etcd commits its database every 100 ms.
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

// The data directories were produced by these steps:
//
//   - put a=1, put a=2, put gone=x, delete the key "gone", and compact at revision 3;
//   - put leased=v with a lease of 3600 s;
//   - add the role app for the prefix app/, and the users root (password "secret") and anne
//     (password "pass", role app);
//   - enable authentication, and put app/1 to app/8 as anne;
//   - as root, run a transaction that checks a=2 and puts a=3 and last=x.
func TestImportEtcdDataDirectory(t *testing.T) {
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
			if r.code != 0 || !strings.Contains(r.stdout, "continues at revision 15\n") {
				t.Fatalf("exit code %d, %s%s", r.code, r.stdout, r.stderr)
			}
			m.Start(t)
			as := func(name, password string) *clientv3.Client {
				cl := must[*clientv3.Client](t)(clientv3.New(clientv3.Config{Endpoints: []string{m.Client}, Username: name, Password: password, DialTimeout: waitTimeout}))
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
				t.Errorf("key a was %v at revision 5", kvs)
			}
			lease := clientv3.LeaseID(get(t, root, "leased").Kvs[0].Lease)
			if ttl, err := root.TimeToLive(within(t, waitTimeout), lease, clientv3.WithAttachedKeys()); err != nil || ttl.GrantedTTL != 3600 || len(ttl.Keys) != 1 {
				t.Errorf("the lease: %v, %v", ttl, err)
			}
			put(t, anne, "app/9", "v9")
			if _, err := anne.Put(within(t, waitTimeout), "a", "4"); err == nil {
				t.Error("anne can write outside her role's range")
			}
		})
	}
	requireRefusal(t, runProgram(t, nil, "", muster, "import", t.TempDir(), "--data-dir="+t.TempDir()), 1, "not an etcd data directory", "member")
}
