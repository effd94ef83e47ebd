package httpapi_test

import (
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

func TestAWaiterUsesAShortLeaseAndReleasesLeaveNoLease(t *testing.T) {
	r := newRig(t)
	for _, c := range []struct{ path, options string }{{"locks/a", ""}, {"semaphores/a", "&limit=1"}} {
		request := "POST " + c.path + "?ttl=1h" + c.options
		first, waiter := r.want(200, request), r.later(200, request)
		lastTTL := func() time.Duration {
			last := must.Get(r.client.Get(
				r.ctx, "a/", sdk.WithPrefix(), sdk.WithSort(sdk.SortByCreate, sdk.Descending),
			)).KVs[0]
			return must.Get(r.client.TimeToLive(r.ctx, last.Lease, false)).Granted
		}
		for lastTTL() != waitqueue.ParkTTL {
			<-time.After(5 * time.Millisecond)
		}
		r.want(204, "DELETE "+c.path+"?lease="+first.Lease)
		second := <-waiter
		equal(t, "the holder's lease", strconv.FormatInt(
			must.Get(r.client.Get(r.ctx, second.Key)).KVs[0].Lease, 16,
		), second.Lease)
		r.want(204, "DELETE "+c.path+"?lease="+second.Lease)
		for len(must.Get(r.client.Leases(r.ctx))) > 0 {
			<-time.After(5 * time.Millisecond)
		}
	}
}

func TestAnUnrelatedKeyIsNamed(t *testing.T) {
	r := newRig(t)
	must.Get(r.client.Put(r.ctx, "plain/last-run", nil))
	must.Get(r.client.Put(r.ctx, "leased/last-run", nil, sdk.WithLease(must.Get(r.client.Grant(r.ctx, time.Hour)).ID)))
	for _, request := range []string{"plain", "plain?wait=0", "leased?wait=0", "leased?wait=50ms"} {
		if got := r.want(409, "POST locks/"+request).Error; !strings.Contains(got, "/last-run") {
			t.Errorf("%s: %q does not name the key", request, got)
		}
	}
}

func TestExcessWaitersQueueInMemory(t *testing.T) {
	const inStore, crowd = 256, 270
	r := newRig(t)
	first := r.want(200, "POST locks/a?ttl=1h")
	var waiters sync.WaitGroup
	for range crowd {
		waiters.Go(func() { r.want(204, "DELETE locks/a?lease="+r.want(200, "POST locks/a?ttl=1h").Lease) })
	}
	keys := func() int64 { return must.Get(r.client.Get(r.ctx, "a/", sdk.WithPrefix(), sdk.WithCountOnly())).Count }
	for keys() <= inStore {
		<-time.After(5 * time.Millisecond)
	}
	r.want(409, "POST locks/a?wait=100ms")
	r.want(200, "POST locks/b")
	equal(t, "keys of the holder and the waiters", keys(), 1+inStore)
	r.want(204, "DELETE locks/a?lease="+first.Lease)
	waiters.Wait()
}
