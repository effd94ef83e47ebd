package ctl

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	testcluster "github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

// A mirrorRig has two clusters to mirror between.
type mirrorRig struct {
	*testing.T
	from, to     *mustertest.Cluster
	source, dest *sdk.Client
}

func newMirrorRig(t *testing.T) *mirrorRig {
	slot.Parallel(t)
	from, to := mustertest.Start(t, 1, "--unsafe-no-fsync"), mustertest.Start(t, 1, "--unsafe-no-fsync")
	return &mirrorRig{T: t, from: from, to: to, source: from.Client(), dest: to.Client()}
}

// mirror starts 'muster ctl make-mirror' for the prefix app/.
func (r *mirrorRig) mirror(flags ...string) (stop func()) {
	cmd, out := Command(), newScreen()
	cmd.SetArgs(append([]string{
		"--endpoints", r.from.Endpoints()[0], "make-mirror", r.to.Endpoints()[0], "--prefix=app/",
	}, flags...))
	cmd.SetOut(out)
	cmd.SetErr(out)

	ctx, cancel := context.WithCancel(r.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		err := cmd.ExecuteContext(ctx)
		if ctx.Err() == nil {
			r.Errorf("the mirror ended: %v: %s", err, out)
		}
	}()
	stop = func() {
		cancel()
		<-done
	}
	r.Cleanup(stop)
	return stop
}

// hold puts keys on a new source lease, and renews that until the test ends, also after an outage.
func (r *mirrorRig) hold(ttl time.Duration, keys ...string) (lease, rev int64) {
	lease = must.Get(r.source.Grant(r.Context(), ttl)).ID
	done := make(chan struct{})
	go func() {
		defer close(done)
		for range retry.Ticks(r.Context(), ttl/10) {
			r.source.KeepAliveOnce(r.Context(), lease)
		}
	}()
	r.Cleanup(func() { <-done })

	for _, key := range keys {
		rev = must.Get(r.source.Put(r.Context(), key, []byte("v"), sdk.WithLease(lease))).Header.Revision
	}
	return lease, rev
}

// await waits until the destination has exactly the given keys under app/, and returns them.
func (r *mirrorRig) await(want string) (kvs []sdk.KV) {
	r.Helper()
	testcluster.Eventually(r.T, 2*testTimeout, 20*time.Millisecond, "the destination has: "+want, func() bool {
		kvs = must.Get(r.dest.Get(r.Context(), "app/", sdk.WithPrefix())).KVs
		var names []string
		for _, kv := range kvs {
			names = append(names, strings.TrimPrefix(kv.Key, "app/"))
		}
		return strings.Join(names, " ") == want
	})
	return kvs
}

func (r *mirrorRig) awaitLeases(n int) {
	r.Helper()
	testcluster.Eventually(r.T, 2*testTimeout, 50*time.Millisecond, fmt.Sprint(n, " leases"), func() bool {
		return len(must.Get(r.dest.Leases(r.Context()))) == n
	})
}

func TestMirroredLeasesLiveAsLongAsTheMirrorAndReturnWithIt(t *testing.T) {
	r := newMirrorRig(t)
	const ttl = 4 * time.Second
	r.hold(ttl, "app/a", "app/b")
	must.Get(r.source.Put(t.Context(), "app/plain", nil))
	stop := r.mirror()
	r.await("a b plain")
	_, rev := r.hold(ttl, "app/c")
	first := r.await("a b c plain")

	<-time.After(2 * ttl)
	for i, kv := range r.await("a b c plain") {
		if kv.ModRevision != first[i].ModRevision {
			t.Errorf("%s has expired although its lease is renewed", kv.Key)
		}
	}
	stop()
	r.await("plain")

	r.mirror(fmt.Sprint("--rev=", rev+1))
	if again := r.await("a b c plain"); again[3].ModRevision != first[3].ModRevision {
		t.Error("--rev copied an older key without a lease")
	}
}

func TestMirrorKeepsOneLeaseForEachThatHasKeys(t *testing.T) {
	r := newMirrorRig(t)
	lease, _ := r.hold(time.Hour, "app/a", "app/b")
	r.hold(time.Hour, "other")
	stop := r.mirror()
	first := r.await("a b")
	if info := must.Get(r.dest.TimeToLive(t.Context(), first[0].Lease, false)); info.Granted != time.Hour {
		t.Errorf("the copy has the TTL %v", info.Granted)
	}

	stop()
	r.mirror()
	r.hold(time.Hour, "app/c")
	r.await("a b c")
	r.awaitLeases(2)

	// The next write on a lost lease brings back its other keys.
	must.Do(t, r.dest.Revoke(t.Context(), first[0].Lease))
	must.Get(r.source.Put(t.Context(), "app/d", nil, sdk.WithLease(lease)))
	r.await("a b c d")

	must.Get(r.source.Put(t.Context(), "app/b", nil))
	must.Do(t, r.source.Revoke(t.Context(), lease))
	r.awaitLeases(1)
	r.await("b c")
}

func TestMirroredLeasesEndInAnOutageOfTheSourceAndReturnWithIt(t *testing.T) {
	r := newMirrorRig(t)
	r.hold(4*time.Second, "app/a")
	r.mirror()
	r.await("a")
	r.from.Kill(0)
	r.await("")
	r.from.Restart(0)
	r.await("a")
}

func TestMirrorWithinAClusterDoesNotRenewTheOriginal(t *testing.T) {
	r := newMirrorRig(t)
	r.to, r.dest = r.from, r.source
	lease := must.Get(r.source.Grant(t.Context(), 5*time.Second)).ID
	must.Get(r.source.Put(t.Context(), "app/from/a", nil, sdk.WithLease(lease)))
	r.mirror("--prefix=app/from/", "--dest-prefix=app/to/")
	r.await("from/a to/a")
	r.await("")
}

func TestMirrorKeepsTheOrderOfAnElection(t *testing.T) {
	r := newMirrorRig(t)
	for _, key := range []string{"app/e/c", "app/f/b", "app/e/a", "app/e/b"} {
		r.hold(time.Hour, key)
	}
	r.mirror()

	kvs := r.await("e/a e/b e/c f/b")
	if a, b, c := kvs[0].CreateRevision, kvs[1].CreateRevision, kvs[2].CreateRevision; c >= a || a >= b {
		t.Errorf("got the create revisions a=%d b=%d c=%d, want c < a < b", a, b, c)
	}
}
