package ctl

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	testcluster "github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestBulkCommandsSpareLiveRecords(t *testing.T) {
	slot.Parallel(t)
	cluster := mustertest.Start(t, 1, "--unsafe-no-fsync")
	client := cluster.Client()
	for _, c := range []struct {
		name string
		test func(*syncRig)
	}{
		{"a delete of Muster's keys names the undo that restores maintenance", testDeleteOfSystemKeys},
		{"a worker continues after its queue is deleted and restored", testWorkerOfRestoredQueue},
		{"an export without keys replaces no keys", testEmptyExport},
		{"a mirror strands no item and keeps the destination's hosts", testMirrorOfLiveRecords},
	} {
		t.Run(c.name, func(t *testing.T) { c.test(&syncRig{T: t, endpoint: cluster.Endpoints()[0], client: client}) })
	}
}

func testDeleteOfSystemKeys(r *syncRig) {
	if _, err := registry.SetNodeOverride(r.Context(), r.client, "h2",
		registry.Override{Admin: registry.AdminMaintenance}, time.Hour); err != nil {
		r.Fatal(err)
	}
	key := registry.NodeOverrideKey("h2")
	before := r.ok("get " + key)
	r.input = "\ndel /mu --prefix\n\n\n"
	for _, command := range []string{"del / --prefix", "del /m --from-key", "del --range /a /z", "del " + key, "txn"} {
		undo := r.suggested(r.ok(command, "Warning: this delete reaches into /muster/"))
		r.ok(strings.Replace(undo, "''", "/", 1), "Applied: 1 created") // the rig removes no quotes
		r.ok("get "+key, before)
	}
	for _, command := range []string{"del /muster", "del /app/ --prefix", "del --range / /muster/", "del /muster0 --from-key"} {
		if out := r.ok(command); out != "0\n" {
			r.Errorf("%s prints %q", command, out)
		}
	}
	rev := r.put("", "/app")
	del := start(r.T, r.endpoint, strings.NewReader(""), "del", "", "--prefix")
	if code := del.wait(); code != 0 || del.out.String() != "2\n" {
		r.Errorf("got exit code %d and the output %q; want only the count", code, del.out)
	}
	r.ok(fmt.Sprint("undo / --to ", rev), "Skipped 1 key (Muster's own", "add --include-system")
}

func testWorkerOfRestoredQueue(r *syncRig) {
	r.ok("queue put /w/jobs waiting")
	rev := r.put("", "/w/mark")
	worker := start(r.T, r.endpoint, strings.NewReader(""), "queue", "take", "/w/jobs", "--forever")
	testcluster.Eventually(r.T, testTimeout, 10*time.Millisecond, "the worker waits at a standby slot", func() bool {
		return strings.Contains(r.ok("get /w/jobs/waiting/ --prefix"), "/?") && r.ok("get /w/jobs/items/ --prefix") == ""
	})
	r.ok("del /w/ --prefix")
	r.ok(fmt.Sprint("undo /w/ --yes --to ", rev), "will be delivered again")
	testcluster.Eventually(r.T, testTimeout, 10*time.Millisecond, "the worker finishes the item again", func() bool {
		return r.ok("get /w/jobs/items/ --prefix") == ""
	})
	worker.interrupt()
	worker.wait()
}

func testEmptyExport(r *syncRig) {
	full, empty := filepath.Join(r.TempDir(), "full"), filepath.Join(r.TempDir(), "empty")
	r.put("v", "/x/1")
	r.ok("export /x/ -o " + full)
	r.run(r.Context(), "export /typo/ -o "+full, exitError, "was not replaced")
	r.ok("import "+full, "1 unchanged")

	r.ok("export /typo/", "\nend\n")
	r.ok("export /typo/ -o " + empty)
	r.ok("export /typo/ -o " + empty)
	if err := os.Truncate(full, 0); err != nil {
		r.Fatal(err)
	}
	r.run(r.Context(), "import --prune --yes "+full, exitInput, "it is empty")
	r.ok("export /typo/ -o " + full)
	r.run(r.Context(), "import --prune --prefix /x/ "+empty, exitError, "the file has no keys")
}

func testMirrorOfLiveRecords(r *syncRig) {
	ctx, standby := r.Context(), mustertest.Start(r.T, 1, "--unsafe-no-fsync")
	check := func(_ any, err error) {
		r.Helper()
		if err != nil {
			r.Fatal(err)
		}
	}
	r.ok("queue put /mirrored job")
	session, err := sdk.NewSession(ctx, r.client)
	check(nil, err)
	defer session.Close(ctx)
	consumer, err := queue.New(r.client, "/mirrored").Join(ctx, session)
	check(nil, err)
	defer consumer.Close()
	check(consumer.Claim(ctx))
	dest := &syncRig{T: r.T, endpoint: standby.Endpoints()[0], client: standby.Client()}
	dest.put("own", hostrecord.HostKey("h1"))
	r.put("source", hostrecord.HostKey("h1"), "/z-last")

	mirror := start(r.T, r.endpoint, strings.NewReader(""), "make-mirror", dest.endpoint)
	testcluster.Eventually(r.T, testTimeout, 10*time.Millisecond, "the keys are copied", func() bool { return dest.ok("get /z-last") != "" })
	mirror.interrupt()
	mirror.wait()
	dest.ok("queue take /mirrored --no-wait", "job")
	dest.expectKeys(hostrecord.HostPrefix, hostrecord.HostKey("h1")+" own")
}
