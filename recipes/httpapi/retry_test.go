package httpapi_test

import "testing"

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
