package etcd

import (
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// The data directories were produced by these steps:
//
//   - put a=1, put a=2, put gone=x, delete the key "gone", and compact at revision 3;
//   - put leased=v with a lease of 3600 s;
//   - add the role app for the prefix app/, and the users root (password "secret") and anne
//     (password "pass", role app);
//   - enable authentication, and put app/1 to app/8 as anne;
//   - as root, run a transaction that checks a=2 and puts a=3 and last=x.
func TestImportEtcdDataDirectory(t *testing.T) {
	slot.Parallel(t)
	files, err := filepath.Glob("testdata/etcd/killed-*.tar.bz2")
	if err != nil || len(files) != 3 {
		t.Fatalf("%v, %v", files, err)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			m := harness.NewMember(t, "m1")
			flags := []string{"--data-dir=" + m.Dir, "--name=m1", "--initial-advertise-peer-urls=http://" + m.Peer}
			r := harness.RunProgram(t, nil, "", harness.Muster,
				append([]string{"import", harness.UnpackEtcd(t, file)}, flags...)...)
			if r.Code != 0 || !strings.Contains(r.Stdout, "continues at revision 15\n") {
				t.Fatalf("exit code %d, %s%s", r.Code, r.Stdout, r.Stderr)
			}
			m.Start(t)
			as := func(name, password string) *clientv3.Client {
				cl := harness.Must[*clientv3.Client](t)(clientv3.New(clientv3.Config{
					Endpoints: []string{m.Client}, Username: name, Password: password, DialTimeout: harness.WaitTimeout,
				}))
				t.Cleanup(func() { cl.Close() })
				return cl
			}
			root, anne := as("root", "secret"), as("anne", "pass")
			for key, want := range map[string]string{"a": "3", "last": "x", "app/1": "v1", "app/8": "v8", "leased": "v"} {
				if kvs := harness.Get(t, root, key).Kvs; len(kvs) != 1 || string(kvs[0].Value) != want {
					t.Errorf("%s is %v, want %q", key, kvs, want)
				}
			}
			if kvs := harness.Get(t, root, "a", clientv3.WithRev(5)).Kvs; len(kvs) != 1 ||
				string(kvs[0].Value) != "2" || kvs[0].Version != 2 {
				t.Errorf("key a was %v at revision 5", kvs)
			}
			lease := clientv3.LeaseID(harness.Get(t, root, "leased").Kvs[0].Lease)
			ttl, err := root.TimeToLive(harness.Within(t, harness.WaitTimeout), lease, clientv3.WithAttachedKeys())
			if err != nil || ttl.GrantedTTL != 3600 || len(ttl.Keys) != 1 {
				t.Errorf("the lease: %v, %v", ttl, err)
			}
			harness.Put(t, anne, "app/9", "v9")
			if _, err := anne.Put(harness.Within(t, harness.WaitTimeout), "a", "4"); err == nil {
				t.Error("anne can write outside her role's range")
			}
		})
	}
	harness.RequireRefusal(t, harness.RunProgram(t, nil, "", harness.Muster, "import", t.TempDir(),
		"--data-dir="+t.TempDir()), 1, "not an etcd data directory", "member")
}
