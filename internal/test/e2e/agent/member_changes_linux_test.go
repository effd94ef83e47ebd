package agent

import (
	"crypto/tls"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestAnAgentSparesAMemberWithoutALeader(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 3)
	h := harness.NewEnrolledHost(t, harness.HostWithWeb+"node-name: h1\nfollow: used\n")
	h.Run(t, nil, "--endpoints="+strings.Join(c.Endpoints(), ","))
	harness.AwaitAddresses(t, h.DNS, harness.WebName, "10.0.0.7")
	c.Members[1].Kill()
	c.Members[2].Kill()
	h.AwaitStatus(t, "no leader")

	started := regexp.MustCompile(`(?m)^grpc_server_started_total\{.* (\d+)$`)
	calls := func() (sum int) {
		for _, match := range started.FindAllStringSubmatch(harness.Metrics(t, c.Members[0]), -1) {
			sum += harness.Must[int](t)(strconv.Atoi(match[1]))
		}
		return sum
	}
	before := calls()
	<-time.After(15 * time.Second)
	if sent := calls() - before; sent > 12 { // the backoff may still be growing
		t.Errorf("the agent made %d calls in 15 s", sent)
	}

	c.Members[1].Start(t)
	harness.Eventually(t, "the agent is current", func() bool {
		return !strings.Contains(h.Control(t, "status"), "no leader")
	})
}

func TestTheGatewayFollowsTheMembers(t *testing.T) {
	slot.Parallel(t)
	c, gateway := harness.StartManaged(t, 1), harness.FreePort(t)
	h := harness.NewEnrolledHost(t, "node-name: h1\n")
	h.Run(t, nil, "--enroll-file", c.TokenFile(t, "--for=agent"), "--gateway-listen", gateway)

	added := c.NewMember(t)
	c.Launch(t, added, append(harness.ListenFlags(added), "--enroll-file="+c.TokenFile(t, "--for=member"))...)
	added.AwaitReady(t)
	cluster.Eventually(t, time.Minute, time.Second, "the agent knows the new member", func() bool {
		return strings.Contains(h.Control(t, "status"), added.Client)
	})
	c.Members[0].Kill()
	conn := harness.Must[*tls.Conn](t)(tls.Dial("tcp", gateway, &tls.Config{InsecureSkipVerify: true}))
	_ = conn.Close()
}
