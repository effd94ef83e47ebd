package httpapi_test

import (
	"fmt"
	"strconv"
	"sync"
	"testing"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

func TestConcurrentPublicationsShareWritesAndKeepTheirNumbers(t *testing.T) {
	r := newRig(t)
	const callers, each = 20, 10
	var values [callers*each + 1]string // by sequence number
	var wg sync.WaitGroup
	for caller := range callers {
		wg.Go(func() {
			for i := range each {
				value := fmt.Sprint(caller, "-", i)
				values[r.want(200, "POST topics/t "+value).Seq] = value
			}
		})
	}
	wg.Wait()

	log := must.Get(r.client.Get(r.ctx, "t/log/", sdk.WithPrefix())).KVs
	equal(t, "messages", len(log), callers*each)
	revisions := map[int64]bool{}
	for i, kv := range log {
		equal(t, kv.Key, string(kv.Value), values[i+1])
		revisions[kv.ModRevision] = true
	}
	if len(revisions) == len(log) {
		t.Error("no two publications shared a write")
	}
}

func TestALimitedNumberOfDedupIDsShareALease(t *testing.T) {
	r := newRig(t)
	first := r.want(200, "POST queues/q/items?dedup_id=0 a")
	for i := range 600 {
		r.want(200, fmt.Sprintf("POST queues/q/items?dedup_id=%d a", i))
	}
	equal(t, "a duplicate's ID", r.want(200, "POST queues/q/items?dedup_id=0 a").ID, first.ID)

	leases := map[int64]bool{}
	for _, kv := range must.Get(r.client.Get(r.ctx, "q/dedup/", sdk.WithPrefix())).KVs {
		leases[kv.Lease] = true
	}
	equal(t, "leases", len(leases), 2)
}

// The two limits select different cached queues, as two servers or two tokens would.
func TestConsecutivePutsKeepTheirOrderAcrossCachedQueues(t *testing.T) {
	r := newRig(t)
	queries := []string{"", "?max_depth=100", "?max_depth=100", "?max_depth=100", "", "?max_depth=100", ""}
	for i, query := range queries {
		r.want(200, fmt.Sprintf("POST queues/q/items%s %d", query, i))
	}
	for i := range queries {
		equal(t, "the claimed item", r.want(200, "POST queues/q/claim").Value, strconv.Itoa(i))
	}
}
