package etcdproxy

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/protocol/refusal"
	"github.com/musterhq/muster/internal/testutil/must"
)

func TestAClientThatRepeatsRefusedWatchesCostsTheMemberLittle(t *testing.T) {
	r := newRig(t)
	r.stop()
	must.Do(t, os.RemoveAll(r.bindingFile))
	r.streams = 100
	r.bootstrap()
	r.start()

	watches := 0
	watch := func(ctx context.Context) (reason string) {
		watches++
		s := must.Get(r.through.Watch(ctx))
		must.Do(t, s.Send(createRequest(&pb.WatchCreateRequest{Key: fmt.Append(nil, watches)})))
		return must.Get(s.Recv()).CancelReason
	}
	filling, release := context.WithCancel(r.ctx)
	defer release()
	for watch(filling) == "" {
	}

	began := time.Now()
	for range 500 {
		if reason := watch(filling); !refusal.IsLimit(reason) {
			t.Fatalf("got the reason %q, want the member's limit", reason)
		}
	}
	refusals := func() (n float64) {
		for _, family := range must.Get(r.memberMetrics.Gather()) {
			if family.GetName() == "muster_server_watches_refused_total" {
				for _, m := range family.Metric {
					n += m.GetCounter().GetValue()
				}
			}
		}
		return n
	}
	asked := refusals()
	if most := 7 + 2*time.Since(began).Seconds(); asked < 1 || asked > most {
		t.Errorf("the member has refused %v watches, want at most %.0f", asked, most)
	}

	// The refusal may concern only this client, so the member decides about each other client.
	for range 5 {
		before := refusals()
		r.through = r.dial(r.addr)
		if watch(filling) != "" && refusals() == before {
			t.Fatal("the agent repeated the refusal to another client")
		}
	}

	release()
	r.await("a watch is accepted again", func() bool { return watch(r.ctx) == "" })
}

func TestOneAccountsWatchesDoNotShutOutAnothers(t *testing.T) {
	h := watchHub{owned: map[string]int{}}
	const feeds = maxFeeds * 4 / 5
	h.count("heavy", feeds)
	h.open.Store(feeds)
	if h.admits("heavy") || !h.admits("light") {
		t.Errorf("at the limit, the heavy user is admitted: %v, and the light one: %v", h.admits("heavy"), h.admits("light"))
	}
	h.open.Store(maxFeeds)
	if h.admits("light") {
		t.Error("light users are not bounded")
	}
}
