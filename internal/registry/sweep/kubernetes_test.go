package sweep

import (
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

func TestPodsDoNotOutlastTheirNodesLease(t *testing.T) {
	for _, hosts := range []int{1, 5} { // the last instance is kept; five hosts get suspect time
		for _, expire := range []bool{false, true} {
			testSilence(t, fmt.Sprint(hosts, expire), func(f *fixture) {
				for i := range hosts {
					node := fmt.Sprint("h", i+1)
					h := f.startAgent(node, "web", f.lease())
					h.ExpireWithLease, h.Services = expire, []string{"web"}
					f.record(node, h)
				}
				f.expire()

				v := f.member.View()
				if gone := countKept(v) == 0 && v.Suspects == 0; gone != expire {
					f.Errorf("%d instances are kept, and %d leases are suspect", countKept(v), v.Suspects)
				}
				if expire {
					f.wantKeys(keyspace.Vanished, "web")
				}
			})
		}
	}
}

func TestOnlyAnEmptyKubernetesNodeLeavesByFallingSilent(t *testing.T) {
	testSweep(t, func(f *fixture) {
		f.record("empty", hostrecord.Host{Lease: f.lease(), Kubernetes: true})
		f.record("busy", hostrecord.Host{Lease: f.lease(), Kubernetes: true, Services: []string{"web"}})
		f.record("forgotten", hostrecord.Host{Lease: f.lease(), Kubernetes: true, Lost: time.Now()})
		f.record("machine", hostrecord.Host{Lease: f.lease()})
		f.expire()

		for node, left := range map[string]bool{"empty": true, "busy": false, "forgotten": false, "machine": false} {
			if h := f.host(node); h.Left.IsZero() == left || h.Lost.IsZero() != left {
				f.Errorf("%s: got %+v, want left=%t", node, h, left)
			}
		}
	})
}
