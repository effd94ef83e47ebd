package httpapi_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

func TestFailedItemsWaitLongerUnlessTheNackSetsADelay(t *testing.T) {
	for name, fail := range map[string]func(rig){
		"nack": func(r rig) { r.want(204, r.want(200, "POST queues/q/claim?wait=0").to("nack")) },
		"closed stream": func(r rig) {
			s := r.stream("POST queues/q/claim?wait=0")
			s.next("acquired")
			s.Close()
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.want(200, "POST queues/q/items a")
			r.want(204, r.want(200, "POST queues/q/claim?wait=0").to("nack"))
			for range 6 {
				r.want(204, r.want(200, "POST queues/q/claim?wait=0").to("nack")+"&delay=0")
			}
			fail(r)
			r.awaitKeys("q/held/time/", 1)
			r.want(204, "POST queues/q/claim?wait=0")
		})
	}
}

func TestItemsWhoseWorkerDiesAgainReturnApart(t *testing.T) {
	const items = 16
	for name, claim := range map[string]func(rig) (die func()){
		"lost lease": func(r rig) func() {
			lease := must.Get(strconv.ParseInt(r.want(200, "POST queues/q/claim?wait=0").Lease, 16, 64))
			return func() { equal(r.T, "the revocation's error", r.client.Revoke(r.ctx, lease), nil) }
		},
		"closed stream": func(r rig) func() {
			s := r.stream("POST queues/q/claim?wait=0")
			s.next("acquired")
			return func() { s.Close() }
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			for range items {
				r.want(200, "POST queues/q/items a")
			}
			for range 2 { // the first redelivery is prompt
				var deaths []func()
				for range items {
					deaths = append(deaths, claim(r))
				}
				for _, die := range deaths {
					die()
				}
				r.awaitKeys("q/marks/work/", 0)
			}
			if name == "lost lease" {
				r.want(204, "POST queues/q/claim?wait=0") // finds the items
			}

			delays := map[time.Duration]bool{}
			for _, marker := range must.Get(r.client.Get(r.ctx, "q/marks/time/", sdk.WithPrefix())).KVs {
				if lease, err := r.client.TimeToLive(r.ctx, marker.Lease, false); err == nil {
					delays[lease.Granted] = true
				}
			}
			if len(delays) < 2 {
				t.Errorf("the items have the delays %v, want several", delays)
			}
		})
	}
}

func TestALongerNamesLeaderIsNotReported(t *testing.T) {
	r := newRig(t)
	inner := r.want(200, "POST elections/billing%2Fscheduler inner")
	outer := r.later(200, "POST elections/billing outer")
	r.awaitKeys("billing/", 2)
	r.want(404, "GET elections/billing")
	observer := r.stream("GET elections/billing")
	defer observer.Close()
	observer.next("vacant")

	r.want(204, "DELETE elections/billing%2Fscheduler?lease="+inner.Lease)
	equal(t, "the leader", observer.next("holder").Key, (<-outer).Key)
}
