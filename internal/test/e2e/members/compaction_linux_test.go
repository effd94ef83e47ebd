package e2e

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/testutil/cluster"
)

func TestHistoryFollowsTheSizeOfTheSmallestVolume(t *testing.T) {
	v := newVolume(t, "400m") // its capacity is about 17 MiB
	c := newCluster(t, 2, "--auto-compaction-retention", "auto")
	leader, follower := c.Members[0], c.Members[1]
	follower.Dir = filepath.Join(v.Dir, "data")
	c.StartAll(t)
	cl := connect(t, leader.Client)
	c.MakeLeader(t, cl, leader)

	value := strings.Repeat("x", 256<<10)
	size := func() int64 { return statusOf(t, cl, leader).DbSizeInUse >> 20 }
	for range 80 {
		put(t, cl, "k", value)
	}
	eventually(t, "the history is compacted", func() bool { return size() < 17 })

	v.mount(t, "size=4g")
	cluster.Eventually(t, waitTimeout, 50*time.Millisecond, "the history grows", func() bool {
		put(t, cl, "k", value)
		return size() > 20
	})
}

func TestUndoAndImportTakeTheSpaceOfOlderHistory(t *testing.T) {
	const keys, quota = 30, 8 << 20
	value := strings.Repeat("x", 100<<10)
	for _, command := range []string{"undo", "import"} {
		for retention, succeeds := range map[string]bool{"auto": true, "0": false} {
			t.Run(command+"/"+retention, func(t *testing.T) {
				m := newMember(t, "m1", "--auto-compaction-retention", retention,
					"--quota-backend-bytes", fmt.Sprint(quota))
				m.Start(t)
				cl := connect(t, m.Client)
				ctl := func(args ...string) result {
					return runProgram(t, nil, "", muster, append([]string{"ctl", "--endpoints", m.Client}, args...)...)
				}
				for i := range keys {
					put(t, cl, fmt.Sprint("app/", i), value)
				}
				for range 28 {
					put(t, cl, "status", value)
				}

				args := []string{"undo", "app/", "--yes", "--to", fmt.Sprint(get(t, cl, "k").Header.Revision)}
				if command == "import" {
					args = []string{"import", filepath.Join(t.TempDir(), "app.keys"), "--yes"}
					ctl("export", "app/", "-o", args[1])
				}
				ctl("del", "app/", "--prefix")
				r := ctl(args...)

				back := get(t, cl, "app/", clientv3.WithPrefix(), clientv3.WithCountOnly()).Count
				if succeeds && (r.code != 0 || back != keys) {
					t.Errorf("%d of %d keys came back: %s", back, keys, r.stderr)
				}
				if !succeeds && (back != 0 || !strings.Contains(r.stderr, "muster ctl compaction")) {
					t.Errorf("%d keys came back, want a refusal before the first: %s", back, r.stderr)
				}
			})
		}
	}
}
