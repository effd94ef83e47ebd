package problem

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/diagnosis/hosts"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

func TestManyWholeCopiesAreAdvice(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		last    hostrecord.Host // one more than the limit allows
		grants  []string
		advised bool
	}{
		"follows all":         {last: hostrecord.Host{Lease: liveLease, Follow: "all"}, advised: true},
		"earlier release":     {last: hostrecord.Host{Lease: liveLease}, advised: true},
		"follows used":        {last: hostrecord.Host{Lease: liveLease, Follow: "used"}},
		"has no cache":        {last: hostrecord.Host{Lease: liveLease, Follow: hostrecord.FollowsNothing}},
		"has left":            {last: hostrecord.Host{Left: ago(1), Follow: "all"}},
		"reader of hosts":     {last: hostrecord.Host{Lease: liveLease}, grants: []string{hostrecord.HostPrefix}},
		"reader of instances": {last: hostrecord.Host{Lease: liveLease}, grants: []string{hosts.InstancePrefix}},
	} {
		w := &world{times: map[string]time.Time{}, grants: c.grants}
		for i := range 1000 {
			w.host(fmt.Sprint("h", i), hostrecord.Host{Lease: liveLease, Follow: "all"})
			w.add(fmt.Sprintf("s%d/a", i), pass, 9)
		}
		w.host("last", c.last)
		if found := w.find(); len(found) > 0 {
			t.Errorf("%s: got the problem %s", name, found[0].ID)
		}
		got := Advice(&w.State)
		if (len(got) == 1) != c.advised || c.advised && !strings.Contains(got[0].Problem.Text, "1001 hosts each copy all 1000 instances") {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
