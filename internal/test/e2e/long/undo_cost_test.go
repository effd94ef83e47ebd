package long

import (
	"flag"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
)

var undoKeys = flag.Int("undo-keys", 0, "number of keys for TestUndoRestoresManyKeys")

// The cluster has three members with default settings, and syncs its log.
func TestUndoRestoresManyKeys(t *testing.T) {
	if *undoKeys == 0 {
		t.Skip("run with make bench-backup")
	}
	const prefix, limit = "/undo/", 10 * time.Second
	value := func(key string) string { return key + strings.Repeat("v", 256-len(key)) }
	members := harness.StartCluster(t, 3).Members
	client := harness.Connect(t, members[0].Client)
	for n := 0; n < *undoKeys; {
		var puts []clientv3.Op
		for ; n < *undoKeys && len(puts) < 128; n++ {
			key := fmt.Sprintf("%s%08d", prefix, n)
			puts = append(puts, clientv3.OpPut(key, value(key)))
		}
		harness.Must[*clientv3.TxnResponse](t)(client.Txn(t.Context()).Then(puts...).Commit())
	}
	deleted := harness.Must[*clientv3.DeleteResponse](t)(client.Delete(t.Context(), prefix,
		clientv3.WithPrefix())).Header.Revision

	ctx := harness.Within(t, 2*time.Minute)
	events := harness.Connect(t, members[1].Client).Watch(ctx, prefix,
		clientv3.WithPrefix(), clientv3.WithRev(deleted+1))
	cmd := exec.CommandContext(ctx, harness.Muster, "ctl", "--endpoints", members[0].Client, "undo", prefix, "--to",
		fmt.Sprint(deleted-1), "--yes")
	var out strings.Builder
	cmd.Stdout, cmd.Stderr = &out, &out
	began := time.Now()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	seen := map[string]bool{}
	for batch := range events {
		for _, e := range batch.Events {
			key := string(e.Kv.Key)
			if seen[key] || string(e.Kv.Value) != value(key) {
				t.Errorf("the event for %s is repeated or has the wrong value", key)
			}
			seen[key] = true
		}
		if len(seen) == *undoKeys {
			break
		}
	}
	if err := cmd.Wait(); err != nil || len(seen) != *undoKeys {
		t.Fatalf("the watcher saw %d keys; undo: %v\n%s", len(seen), err, out.String())
	}
	took := time.Since(began)
	t.Logf("undo restored %d keys with values of 256 bytes in %v, and a watcher received every event", *undoKeys, took.Round(time.Millisecond))
	if took > limit {
		t.Errorf("want at most %v", limit)
	}
}
