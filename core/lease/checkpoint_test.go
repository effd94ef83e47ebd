package lease_test

import (
	"maps"
	"testing"
	"time"

	"github.com/musterhq/muster/core/lease"
)

// lead runs one term in which no lease is renewed. It applies the lessor's commands to table, and returns
// the number of checkpoints.
func lead(table map[int64]lease.Lease, term uint64, length time.Duration) (checkpoints int) {
	l := lease.NewLessor(lease.Config{})
	l.Promote(0, term, tableOf(maps.Values(table)), time.Second)
	for now := time.Duration(0); now < length; now += 100 * time.Millisecond {
		for _, le := range l.Checkpoints(now, len(table)) {
			table[le.ID] = le
			l.Checkpointed(le.ID, le.Remaining)
			checkpoints++
		}
		for _, id := range l.Expired(now, len(table)) {
			delete(table, id)
			l.Revoked(id)
		}
	}
	return checkpoints
}

func leasesOf(count, ttl int64) map[int64]lease.Lease {
	table := map[int64]lease.Lease{}
	for id := range count {
		table[id+1] = lease.Lease{ID: id + 1, TTL: ttl}
	}
	return table
}

func TestManyLeasesExpireAlthoughEveryTermIsShort(t *testing.T) {
	table := leasesOf(1000, 10)
	for term := range uint64(100) {
		if n := lead(table, term+1, 2500*time.Millisecond); n > 400 {
			t.Fatalf("term %d has %d checkpoints", term+1, n)
		}
	}
	if len(table) > 0 {
		t.Errorf("%d leases are left", len(table))
	}
}

func TestALeaseThatIsNeverRenewedCostsFewCheckpoints(t *testing.T) {
	if n := lead(leasesOf(1, 3600), 1, 30*time.Minute); n > 15 {
		t.Errorf("got %d checkpoints", n)
	}
}
