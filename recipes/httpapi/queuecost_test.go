package httpapi_test

import (
	"fmt"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/testutil/must"
)

func TestAReadyItemCostsFiveLogEntries(t *testing.T) {
	r := newRig(t)
	index := func() uint64 {
		return must.Get(pb.NewMaintenanceClient(r.client.Conn()).Status(r.ctx, &pb.StatusRequest{})).GetRaftIndex()
	}
	// The member writes a few entries of its own, which the division discards.
	const items = 20
	entriesEach := func(do func()) uint64 {
		before := index()
		for range items {
			do()
		}
		return (index() - before + items/2) / items
	}
	ack := func(a answer) { r.want(204, fmt.Sprintf("POST queues/q/items/%s/ack?lease=%s", a.ID, a.Lease)) }

	for range 3 * items {
		r.want(200, "POST queues/q/items a")
	}
	for _, claim := range []string{"POST queues/q/claim", "POST queues/q/claim?wait=20"} {
		equal(t, claim, entriesEach(func() { ack(r.want(200, claim)) }), 5)
	}
	equal(t, "a stream", entriesEach(func() {
		s := r.stream("POST queues/q/claim")
		defer s.Close()
		ack(s.next("acquired"))
	}), 5)
	equal(t, "an empty poll", entriesEach(func() { r.want(204, "POST queues/q/claim?wait=0") }), 3)
	r.awaitKeys("q/", 0)
}
