package etcd

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
)

func testWatchRevisions(t *testing.T, _ *harness.Cluster, cl *clientv3.Client, p string) {
	first := harness.Put(t, cl, p+"k", "1").Header.Revision
	harness.Put(t, cl, p+"k", "2")
	harness.Must[*clientv3.DeleteResponse](t)(cl.Delete(harness.Within(t, harness.WaitTimeout), p+"k"))
	past := cl.Watch(harness.WatchContext(t), p+"k", clientv3.WithRev(first))
	second := cl.Watch(harness.WatchContext(t), p+"k", clientv3.WithRev(first+1))
	future := cl.Watch(harness.WatchContext(t), p+"k", clientv3.WithRev(first+4), clientv3.WithCreatedNotify())
	if r := <-future; !r.Created || len(r.Events) > 0 {
		t.Fatalf("created notification: %v", r)
	}
	harness.Put(t, cl, p+"k", "3")
	harness.Put(t, cl, p+"k", "4")
	harness.RequireEvents(t, past, p, "+k=1", "+k=2", "-k", "+k=3", "+k=4")
	harness.RequireEvents(t, second, p, "+k=2", "-k", "+k=3", "+k=4")
	harness.RequireEvents(t, future, p, "+k=4")
}

func testWatchOptions(t *testing.T, _ *harness.Cluster, cl *clientv3.Client, p string) {
	rev := harness.Put(t, cl, p+"a", "0").Header.Revision
	from := func(opts ...clientv3.OpOption) clientv3.WatchChan {
		return cl.Watch(harness.WatchContext(t), p, append(opts, clientv3.WithPrefix(), clientv3.WithRev(rev+1))...)
	}
	all, noPut, noDelete := from(clientv3.WithPrevKV()), from(clientv3.WithFilterPut()), from(clientv3.WithFilterDelete())
	some := cl.Watch(harness.WatchContext(t), p+"b", clientv3.WithRange(p+"c"), clientv3.WithRev(rev+1))
	harness.Put(t, cl, p+"a", "1")
	harness.Put(t, cl, p+"b", "2")
	harness.Put(t, cl, p+"c", "3")
	harness.Must[*clientv3.TxnResponse](t)(cl.Txn(harness.Within(t, harness.WaitTimeout)).Then(
		clientv3.OpDelete(p+"a"), clientv3.OpPut(p+"b", "4"), clientv3.OpDelete(p+"c", clientv3.WithFromKey(), clientv3.WithRange(p+"d"))).Commit())
	harness.RequireEvents(t, all, p, "+a=1(0)", "+b=2", "+c=3", "-a(1)", "+b=4(2)", "-c(3)")
	harness.RequireEvents(t, noPut, p, "-a", "-c")
	harness.RequireEvents(t, noDelete, p, "+a=1", "+b=2", "+c=3", "+b=4")
	harness.RequireEvents(t, some, p, "+b=2", "+b=4")
}

func testWatchProgress(t *testing.T, _ *harness.Cluster, cl *clientv3.Client, p string) {
	ctx := harness.WatchContext(t)
	ch := cl.Watch(ctx, p+"k", clientv3.WithCreatedNotify())
	<-ch
	harness.Put(t, cl, p+"k", "1")
	harness.RequireEvents(t, ch, p, "+k=1")
	rev := harness.Put(t, cl, p+"other", "1").Header.Revision
	deadline := harness.Within(t, harness.WaitTimeout)
	for {
		// Request progress repeatedly, because a lagging member replies with an older revision.
		if err := cl.RequestProgress(ctx); err != nil {
			t.Fatal(err)
		}
		select {
		case r := <-ch:
			if !r.IsProgressNotify() {
				t.Fatalf("not a progress notification: %v", r)
			}
			if r.Header.Revision >= rev {
				return
			}
		case <-deadline.Done():
			t.Fatal("no progress notification")
		}
	}
}

func testWatchFragments(t *testing.T, _ *harness.Cluster, cl *clientv3.Client, p string) {
	// With previous values, the events of this transaction exceed the size limit of a response.
	big := strings.Repeat("x", 32<<10)
	ops := make([]clientv3.Op, 40)
	for i := range ops {
		ops[i] = clientv3.OpPut(fmt.Sprintf("%s%02d", p, i), big)
	}
	var rev int64
	for range 2 {
		rev = harness.Must[*clientv3.TxnResponse](t)(
			cl.Txn(harness.Within(t, harness.WaitTimeout)).Then(ops...).Commit()).Header.Revision
	}
	ch := cl.Watch(harness.WatchContext(t), p, clientv3.WithPrefix(), clientv3.WithPrevKV(),
		clientv3.WithFragment(), clientv3.WithRev(rev))
	for got := 0; got < len(ops); {
		select {
		case r := <-ch:
			if r.Err() != nil || len(r.Events) == 0 {
				t.Fatalf("%v after %d events", r.Err(), got)
			}
			for _, e := range r.Events {
				if e.Kv.ModRevision != rev || len(e.PrevKv.Value) != len(big) || string(e.Kv.Key) != fmt.Sprintf("%s%02d", p, got) {
					t.Fatalf("event %d is of %s at %d", got, e.Kv.Key, e.Kv.ModRevision)
				}
				got++
			}
		case <-harness.Within(t, harness.WaitTimeout).Done():
			t.Fatalf("got %d of %d events", got, len(ops))
		}
	}
}

func testWatchEnds(t *testing.T, c *harness.Cluster, cl *clientv3.Client, p string) {
	rev := harness.Put(t, cl, p+"k", "1").Header.Revision
	harness.Put(t, cl, p+"k", "2")
	harness.Must[*clientv3.CompactResponse](t)(cl.Compact(harness.Within(t, harness.WaitTimeout), rev+1))
	// Wait until all members have applied the compaction. A lagging member could still serve the
	// compacted revision.
	c.CatchUp(t)
	r := <-cl.Watch(harness.WatchContext(t), p+"k", clientv3.WithRev(rev))
	harness.RequireError(t, "watch from a compacted revision", r.Err(), rpctypes.ErrCompacted)
	if r.CompactRevision != rev+1 || !r.Canceled {
		t.Errorf("watch from a compacted revision: %+v, want compact revision %d", r, rev+1)
	}
	harness.RequireEvents(t, cl.Watch(harness.WatchContext(t), p+"k", clientv3.WithRev(rev+1)), p, "+k=2")

	stays := cl.Watch(harness.WatchContext(t), p+"k", clientv3.WithCreatedNotify())
	<-stays
	ctx, cancel := context.WithCancel(harness.WatchContext(t))
	goes := cl.Watch(ctx, p+"k", clientv3.WithCreatedNotify())
	<-goes
	cancel()
	for range goes { // wait for the channel to close
	}
	harness.Put(t, cl, p+"k", "3")
	harness.RequireEvents(t, stays, p, "+k=3")
}

func testWatchMany(t *testing.T, _ *harness.Cluster, cl *clientv3.Client, p string) {
	const watches = 200
	ctx := harness.WatchContext(t)
	chans := make([]clientv3.WatchChan, watches)
	for i := range chans {
		chans[i] = cl.Watch(ctx, fmt.Sprint(p, i), clientv3.WithCreatedNotify())
	}
	for _, ch := range chans {
		<-ch
	}
	for i := range chans {
		harness.Put(t, cl, fmt.Sprint(p, i), "v")
	}
	for i, ch := range chans {
		harness.RequireEvents(t, ch, p, fmt.Sprintf("+%d=v", i))
	}
}
