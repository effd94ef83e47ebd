package services

import (
	"fmt"
	"net"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestSilentHostsLeaveLookupsBeforeTheirLeasesExpire(t *testing.T) {
	if testing.Short() {
		t.Skip("starts real members")
	}
	slot.Parallel(t)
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

func TestSmallServiceSurvivesItsAgentsWhileItAcceptsConnections(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	token := c.TokenFile(t, "--for=agent", "--uses=9")
	addresses := []string{"127.0.1.1", "127.0.1.2"}
	var hosts []harness.EnrolledHost
	var applications []net.Listener
	for n, address := range addresses {
		l := harness.Must[net.Listener](t)(net.Listen("tcp", address+":0"))
		defer l.Close()
		const settings = "node-name: h%d\nnode-addr: %s\nlease-ttl: 8s\nservices: [{name: web, ports: {http: %d}}]\n"
		h := harness.NewEnrolledHost(t, fmt.Sprintf(settings, n+1, address, l.Addr().(*net.TCPAddr).Port))
		h.Launch(t, nil, "--enroll-file", token)
		hosts, applications = append(hosts, h), append(applications, l)
	}
	harness.AwaitAddresses(t, c.Members[0].DNS, harness.WebName, addresses...)
	awaitCtl(t, c, "node list -w table", `(?s)h1.* up.*h2.* up`)
	for _, h := range hosts {
		h.Kill()
	}
	awaitCtl(t, c, "node list --all", `(?s)h1.*lost.*h2.*lost`)

	// These readers have never seen the instances registered.
	readers := []string{c.Members[0].DNS}
	for _, follow := range []string{"all", "used"} {
		h := harness.NewEnrolledHost(t, fmt.Sprintf("node-name: reader-%s\nfollow: %[1]s\n", follow))
		h.Launch(t, nil, "--enroll-file", token)
		for n := range 400 { // so many misses make the agent consult the list of names
			harness.AwaitAddresses(t, h.DNS, fmt.Sprintf("no%d-%s", n, harness.WebName))
		}
		harness.AwaitAddresses(t, h.DNS, harness.WebName, addresses...)
		h.AwaitStatus(t, "default/web/h2-web is in")
		readers = append(readers, h.DNS)
	}
	awaitEverywhere := func(want ...string) {
		t.Helper()
		for _, reader := range readers {
			harness.AwaitAddresses(t, reader, harness.WebName, want...)
		}
	}
	awaitEverywhere(addresses...)
	awaitCtl(t, c, "explain service web", "h1-web is in")

	c.Run(t, "node revoke h1 --keep-token")
	awaitEverywhere(addresses[1])
	_ = applications[1].Close()
	awaitEverywhere()
}

func TestFiltersFindAKeptInstanceBesideConfirmedOnes(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	c.Run(t, "user add app:secret")
	c.Run(t, "user grant-role app root")
	token := c.TokenFile(t, "--for=agent", "--uses=9")
	var hosts []harness.EnrolledHost
	for n, tag := range []string{"primary", "replica"} {
		address := fmt.Sprint("127.0.1.", n+1)
		l := harness.Must[net.Listener](t)(net.Listen("tcp", address+":0"))
		defer l.Close()
		const settings = "node-name: %s\nnode-addr: %s\nlease-ttl: 8s\n" +
			"services: [{name: web, ports: {http: %d}, tags: [%[1]s]}]\n"
		h := harness.NewEnrolledHost(t, fmt.Sprintf(settings, tag, address, l.Addr().(*net.TCPAddr).Port))
		h.Launch(t, nil, "--enroll-file", token)
		hosts = append(hosts, h)
	}
	harness.AwaitAddresses(t, c.Members[0].DNS, harness.WebName, "127.0.1.1", "127.0.1.2")
	awaitCtl(t, c, "node list -w table", `(?s)primary.* up.*replica.* up`)
	hosts[0].Kill()
	awaitCtl(t, c, "node list --all", `primary.*lost`)

	query := "/v1/health/service/web?passing&filter=" + url.QueryEscape(`"primary" in Service.Tags`)
	harness.Eventually(t, "Consul's API returns the primary", func() bool {
		_, got := harness.RequestAs(t, "app:secret", "GET", hosts[1].Consul+query, "")
		return strings.Contains(got, "127.0.1.1")
	})
}

func TestRecreatedFleetDoesNotWaitForTheSuspectTime(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 3)
	token := c.TokenFile(t, "--for=agent", "--ephemeral", "--free-after=1s", "--uses=9")
	var old []harness.EnrolledHost
	for n := 1; n <= 3; n++ {
		old = append(old, harness.LaunchEphemeral(t, token, fmt.Sprint("h", n), fmt.Sprint("127.0.1.", n)))
	}
	harness.AwaitAddresses(t, c.Members[0].DNS, harness.WebName, "127.0.1.1", "127.0.1.2", "127.0.1.3")
	c.Run(t, "service drain web/h1-web")
	for _, h := range old {
		h.Kill()
	}
	awaitCtl(t, c, "node list -w table", `(?s)suspect.*suspect.*suspect`)

	harness.LaunchEphemeral(t, token, "h1", "127.0.2.1")
	harness.LaunchEphemeral(t, token, "h2", "127.0.2.2")
	harness.AwaitAddresses(t, c.Members[0].DNS, harness.WebName, "127.0.2.1", "127.0.2.2")
	c.AwaitIdentity(t, "agent:h3", "active") // nobody waits for this name
}

// awaitCtl runs a command of ctl until its output matches a pattern.
func awaitCtl(t *testing.T, c *harness.ManagedCluster, command, pattern string) {
	t.Helper()
	c.AwaitOutput(t, regexp.MustCompile(pattern).MatchString, strings.Fields(command)...)
}
