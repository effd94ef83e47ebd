package node

import (
	"fmt"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/machine"
)

// Expired leases are retained if more than half of all registrations are at risk and at least two
// leases are affected. Each test case lists its leases by TTL and keys: 'i' is a registration, 'h'
// a health key and 'l' a lock. The expected state is 'g' for gone, 's' for suspect (expired but
// retained), or '-' for alive.
func TestWhichLeasesAreKeptWhenTheyRunOut(t *testing.T) {
	for name, tc := range map[string]struct {
		leases, want string
		tune         func(*StepperConfig)
	}{
		"most":                            {leases: "2i 2i 99i", want: "ss-"},
		"half":                            {leases: "2i 2i 99ii", want: "gg-"},
		"other keys are no registrations": {leases: "2ihh 2i 99ii", want: "gg-"},
		"nor do they count among all":     {leases: "2i 2i 99ihhll", want: "ss-"},
		"locks and bare leases go":        {leases: "2ii 2i 2il 2 2h", want: "ssggs"},
		"and are not at risk":             {leases: "2ii 2il 2h", want: "ggg"},
		"nor count once they are gone":    {leases: "2il 2h 2 5ii", want: "gggg"},
		"one has missed a renewal":        {leases: "2i 3i", want: "ss"},
		"one has not missed any yet":      {leases: "2i 4i", want: "gs"},
		"suspects are still at risk":      {leases: "2i 2i 5i", want: "sss"},
		"but are not counted as gone":     {leases: "2i 2i 20i", want: "ssg"},
		"all are recounted":               {leases: "2iiiil 2i 13i 99i", want: "ggs-"},
		"a loss counts for a minute":      {leases: "2i 62i", want: "gs"},
		"and no longer":                   {leases: "2i 63i", want: "gg"},
		"without prefixes":                {"2i 2i", "gg", func(c *StepperConfig) { c.Suspects.Below = nil }},
	} {
		// Run each case with and without a pause of the leader. After a pause, the lease clock is
		// behind the real clock.
		for _, pause := range []time.Duration{0, 5 * time.Minute} {
			c := newGroup(t, 1, keepingAll, func(c *StepperConfig) {
				c.Suspects.Breaker = (lease.Breaker{Share: 0.5, Owners: 2})
				if tc.tune != nil {
					tc.tune(c)
				}
			})
			c.ticks(20)
			c.now += pause
			c.tick()
			for i, l := range strings.Fields(tc.leases) {
				id, ttl, keys := int64(i+1), int64(0), ""
				fmt.Sscanf(l, "%d%s", &ttl, &keys)
				c.grant(id, ttl)
				for j, k := range keys {
					prefix := map[rune]string{'i': "instance", 'h': "health", 'l': "lock"}[k]
					c.do(machine.Put, &pb.PutRequest{Key: fmt.Appendf(nil, "%s/%d/%d", prefix, id, j), Lease: id})
				}
			}
			got := []byte(strings.Repeat("-", len(tc.want)))
			for range 640 {
				c.tick()
				for i := range got {
					if l, ok := c.views[1].Leases.Lookup(int64(i + 1)); l.Suspect != 0 {
						got[i] = 's'
					} else if !ok && got[i] == '-' {
						got[i] = 'g'
					}
				}
			}
			if string(got) != tc.want {
				t.Errorf("%s (%s), after a pause of %v: %s, want %s", name, tc.leases, pause, got, tc.want)
			}
		}
	}
}

func TestSuspectRetentionIsCappedUnderClockSkew(t *testing.T) {
	c := withLease(t, 2)
	c.epoch = time.Hour
	c.do(machine.Put, &pb.PutRequest{Key: []byte("instance/7"), Lease: 7})
	c.ticks(20)
	c.epoch = 0
	c.tick()
	c.elect(2)
	c.wantLease(7)
	c.ticks(int(shortKeep / oneTick))
	if c.views[1].Leases.Len() > 0 {
		t.Error("the suspect lease was not revoked")
	}
}

func TestSuspectExpiresEarlyOnlyIfJustItsMarkerIsLeft(t *testing.T) {
	// Test two prefixes for the suspect lease's marker key: one sorts before the registration key,
	// and the other after it.
	for _, mark := range []string{"a/", "suspect/"} {
		c := withLease(t, 2)
		c.steps[1].cfg.Suspects.Mark = mark
		c.do(machine.Put, &pb.PutRequest{Key: []byte("instance/7"), Lease: 7})
		c.ticks(35)
		c.do(machine.DeleteRange, &pb.DeleteRangeRequest{Key: fmt.Appendf(nil, "%s%016x", mark, 7)})
		c.ticks(15)
		c.wantLease(7)
	}
}
