package httpapi_test

import "testing"

func TestANackKeepsTheClaimsLimitOfAttempts(t *testing.T) {
	r := newRig(t)
	r.want(200, "POST queues/q/items a")
	for range 2 {
		r.want(204, r.want(200, "POST queues/q/claim?max_attempts=2").to("nack"))
	}
	r.want(204, "POST queues/q/claim?wait=0")
	equal(t, "dead letters", r.want(200, "GET queues/q").Dead, 1)
}
