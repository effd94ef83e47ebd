package members

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestHistoryFollowsTheSizeOfTheSmallestVolume(t *testing.T) {
	slot.Parallel(t)
	v := harness.NewVolume(t, "400m") // its capacity is about 17 MiB
	c := harness.NewCluster(t, 2, "--auto-compaction-retention", "auto")
	leader, follower := c.Members[0], c.Members[1]
	follower.Dir = filepath.Join(v.Dir, "data")
	c.StartAll(t)
	cl := harness.Connect(t, leader.Client)
	c.MakeLeader(t, cl, leader)

	value := strings.Repeat("x", 256<<10)
	size := func() int64 { return harness.StatusOf(t, cl, leader).DbSizeInUse >> 20 }
	for range 80 {
		harness.Put(t, cl, "k", value)
	}
	harness.Eventually(t, "the history is compacted", func() bool { return size() < 17 })

	v.Mount(t, "size=4g")
	cluster.Eventually(t, harness.WaitTimeout, 50*time.Millisecond, "the history grows", func() bool {
		harness.Put(t, cl, "k", value)
		return size() > 20
	})
}

func TestUndoAndImportTakeTheSpaceOfOlderHistory(t *testing.T) {
	slot.Parallel(t)
	const keys, quota = 30, 8 << 20
	value := strings.Repeat("x", 100<<10)
	for _, command := range []string{"undo", "import"} {
		for retention, succeeds := range map[string]bool{"auto": true, "0": false} {
			t.Run(command+"/"+retention, func(t *testing.T) {
				m := harness.NewMember(t, "m1", "--auto-compaction-retention", retention,
					"--quota-backend-bytes", fmt.Sprint(quota))
				m.Start(t)
				cl := harness.Connect(t, m.Client)
				ctl := func(args ...string) harness.Result {
					return harness.RunProgram(t, nil, "", harness.Muster,
						append([]string{"ctl", "--endpoints", m.Client}, args...)...)
				}
				for i := range keys {
					harness.Put(t, cl, fmt.Sprint("app/", i), value)
				}
				for range 28 {
					harness.Put(t, cl, "status", value)
				}

				args := []string{"undo", "app/", "--yes", "--to", fmt.Sprint(harness.Get(t, cl, "k").Header.Revision)}
				if command == "import" {
					args = []string{"import", filepath.Join(t.TempDir(), "app.keys"), "--yes"}
					ctl("export", "app/", "-o", args[1])
				}
				ctl("del", "app/", "--prefix")
				r := ctl(args...)

				back := harness.Get(t, cl, "app/", clientv3.WithPrefix(), clientv3.WithCountOnly()).Count
				if succeeds && (r.Code != 0 || back != keys) {
					t.Errorf("%d of %d keys came back: %s", back, keys, r.Stderr)
				}
				if !succeeds && (back != 0 || !strings.Contains(r.Stderr, "muster ctl compaction")) {
					t.Errorf("%d keys came back, want a refusal before the first: %s", back, r.Stderr)
				}
			})
		}
	}
}
