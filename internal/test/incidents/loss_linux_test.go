package incidents

import (
	"flag"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
)

var lossTime = flag.Duration("packet-loss", 0, "how long TestPacketLoss runs")

// dropPackets makes a host drop 2 % of the packets that it receives from other hosts.
const dropPackets = `nft 'table ip loss { chain input { type filter hook input priority 0; iif != lo numgen random mod 100 < 2 counter drop; }; }'`

// TestPacketLoss checks that packet loss and busy CPUs take no healthy instance out of traffic. No
// reader can drop an instance unless some key of the registry changes.
func TestPacketLoss(t *testing.T) {
	if *lossTime == 0 {
		t.Skip("run `make packet-loss`")
	}
	cluster.WithNetwork(t, "", func(network *cluster.Production) {
		s := newSite(t, network, "muster", 6)
		m, hosts := muster{s}, slices.Concat(s.servers, s.hosts, []*host{s.client})
		m.ctl(fmt.Sprintf("service show web | grep -c PASSING | grep -x %d", len(s.hosts)))
		first := m.ctl("put /loss begins -w json | jq .header.revision")
		for _, h := range hosts {
			h.Run(dropPackets)
		}
		for range 2 * runtime.NumCPU() {
			s.spawn(s.client, "while :; do :; done")
		}
		time.Sleep(*lossTime)
		for _, h := range hosts {
			t.Logf("%s dropped %s", h.Name, strings.TrimSpace(h.Run("nft list table ip loss | grep -o 'packets [0-9]*'; nft delete table ip loss")))
		}
		const last = "/muster/v1/loss-ends"
		m.ctl("put " + last + " ''")
		changes := m.m1().Await(fmt.Sprintf("timeout 5 muster ctl watch --prefix /muster/v1/ --rev %s | tee changes; grep -q %s changes", first, last))
		if strings.Count(changes, "/muster/v1/") != 1 {
			t.Errorf("the registry changed:\n%s", changes)
		}
	})
}
