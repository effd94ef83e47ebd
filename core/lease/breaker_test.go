package lease_test

import (
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/core/lease"
)

func TestBreakerTripsOnMassExpiry(t *testing.T) {
	of := func(owners, each int) (out []lease.Loss) {
		for range owners {
			out = append(out, lease.Loss{Registrations: each})
		}
		return out
	}
	for _, c := range []struct {
		why    string
		gone   []lease.Loss // leases that were lost 30 seconds earlier
		atRisk []lease.Loss
		total  int
		want   bool
	}{
		{"half of all registrations", nil, of(10, 10), 200, true},
		{"one host loses all its registrations", nil, of(1, 100), 200, false},
		{"a small registry", nil, of(3, 5), 30, false},
		{"a tenth", nil, of(2, 10), 200, false},
		{"a tenth, and another went just now", of(2, 10), of(2, 10), 180, true},
	} {
		b := lease.Breaker{Share: 0.15, Least: 20, Owners: 2}
		for _, l := range c.gone {
			b.RecordLoss(l)
		}
		if got := b.Trips(30*time.Second, c.atRisk, c.total); got != c.want {
			t.Errorf("%s: trips %v, want %v", c.why, got, c.want)
		}
		if b.Trips(2*time.Minute, of(2, 10), 180) {
			t.Errorf("%s: losses outside the window still trip the breaker", c.why)
		}
	}
}

func TestSuspectExpiriesAreSpreadOverLastQuarter(t *testing.T) {
	for _, keep := range []time.Duration{time.Minute, 30 * 24 * time.Hour} {
		l := lease.NewLessor(lease.Config{Kept: func(int64) time.Duration { return keep }})
		l.Promote(0, 1, manyLeases(400), 0)
		for id := range int64(400) {
			l.Suspected(id+1, 1, 0)
		}
		for i, want := range []int{0, 100, 100, 100, 100} {
			at := keep / 16 * time.Duration(12+i)
			if got := len(l.Expired(at, 400)); got < want*9/10 || got > want*11/10 {
				t.Errorf("suspects kept for %v: %d more expired after %v, want about %d", keep, got, at, want)
			}
		}
	}
}

func TestSuspectExpiresImmediatelyWithoutKept(t *testing.T) {
	l := lease.NewLessor(lease.Config{})
	l.Promote(0, 1, tableOf(slices.Values([]lease.Lease{{ID: 1, TTL: 60, Suspect: 99}})), time.Second)
	if len(l.Expired(0, 1)) != 1 {
		t.Error("the suspect lease did not expire")
	}
}

func TestBreakerTripsForThreeHostsOfASmallFleet(t *testing.T) {
	for hosts, want := range map[string]bool{"abc": true, "aab": false, "ab": false} {
		var atRisk []lease.Loss
		for _, host := range hosts {
			atRisk = append(atRisk, lease.Loss{Registrations: 1, Host: string(host)}, lease.Loss{Registrations: 1})
		}
		b := lease.Breaker{Share: 0.15, Least: 20, Owners: 2, Hosts: 3}
		if got := b.Trips(0, atRisk, 10); got != want {
			t.Errorf("hosts %s: trips %v, want %v", hosts, got, want)
		}
		if b.Trips(0, atRisk, 100) {
			t.Errorf("hosts %s: trips for a small share", hosts)
		}
	}
}
