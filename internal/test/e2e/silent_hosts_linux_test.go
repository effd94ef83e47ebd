package e2e

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/cluster"
)

func TestSilentHostsLeaveLookupsBeforeTheirLeasesExpire(t *testing.T) {
	if testing.Short() {
		t.Skip("starts real members")
	}
	t.Parallel()
	cluster.WithProduction(t, func(p *cluster.Production) {
		h1, h2, laptop := p.Host("h1"), p.Host("h2"), p.Host("laptop")
		awaitAddresses := func(want ...string) {
			t.Helper()
			h2.Await(`got=$(dig @127.0.0.1 -p 8600 +short web.svc.muster.internal | sort | xargs); echo "$got"; [ "$got" = '` + strings.Join(want, " ") + "' ]")
		}
		awaitSuspect := func() {
			t.Helper()
			awaitAddresses(h2.Addr)
			if got := laptop.Run("muster ctl service show web"); !strings.Contains(got, "SUSPECT") {
				t.Fatalf("h1 left DNS only when its lease expired:\n%s", got)
			}
			if got := laptop.Run("muster ctl alarm list"); got != "" {
				t.Errorf("one silent host raised an alarm: %s", got)
			}
		}
		h2.Run("sed -i 's|^services:.*|services: [{name: web, ports: {http: 8080}}]|' /etc/muster/agent.yaml; muster agent reload --data-dir /var/lib/muster-agent")
		awaitAddresses(h1.Addr, h2.Addr)

		h1.Kill()
		awaitSuspect()
		h1.Start()
		awaitAddresses(h1.Addr, h2.Addr)

		// The host's kernel drops what it receives, so no connection is reset.
		h1.Run("ip address flush dev eth0")
		awaitSuspect()
		h1.Run("ip address add " + h1.Addr + "/16 dev eth0")
		awaitAddresses(h1.Addr, h2.Addr)
		if got := laptop.Run("muster ctl explain service web"); strings.Count(got, "stopped answering") < 2 {
			t.Errorf("explain does not report both silences:\n%s", got)
		}
	})
}
