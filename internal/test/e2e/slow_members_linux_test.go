package e2e

import (
	"crypto/tls"
	"fmt"
	"net"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
)

func TestAnAgentSparesAMemberWithoutALeader(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	h := newEnrolledHost(t, hostWithWeb+"node-name: h1\nfollow: used\n")
	h.run(t, nil, "--endpoints="+strings.Join(c.Endpoints(), ","))
	awaitAddresses(t, h.dns, webName, "10.0.0.7")
	c.Members[1].Kill()
	c.Members[2].Kill()
	h.awaitStatus(t, "no leader")

	started := regexp.MustCompile(`(?m)^grpc_server_started_total\{.* (\d+)$`)
	calls := func() (sum int) {
		for _, match := range started.FindAllStringSubmatch(metrics(t, c.Members[0]), -1) {
			sum += must[int](t)(strconv.Atoi(match[1]))
		}
		return sum
	}
	before := calls()
	<-time.After(15 * time.Second)
	if sent := calls() - before; sent > 12 { // the backoff may still be growing
		t.Errorf("the agent made %d calls in 15 s", sent)
	}

	c.Members[1].Start(t)
	eventually(t, "the agent is current", func() bool { return !strings.Contains(h.control(t, "status"), "no leader") })
}

func TestTheGatewayFollowsTheMembers(t *testing.T) {
	t.Parallel()
	c, gateway := startManaged(t, 1), freePort(t)
	h := newEnrolledHost(t, "node-name: h1\n")
	h.run(t, nil, "--enroll-file", c.TokenFile(t, "--for=agent"), "--gateway-listen", gateway)

	added := c.NewMember(t)
	c.Launch(t, added, append(listenFlags(added), "--enroll-file="+c.TokenFile(t, "--for=member"))...)
	added.AwaitReady(t)
	cluster.Eventually(t, time.Minute, time.Second, "the agent knows the new member", func() bool {
		return strings.Contains(h.control(t, "status"), added.Client)
	})
	c.Members[0].Kill()
	conn := must[*tls.Conn](t)(tls.Dial("tcp", gateway, &tls.Config{InsecureSkipVerify: true}))
	_ = conn.Close()
}

// clientHello returns the first message of a TLS client.
func clientHello(t *testing.T) []byte {
	near, far := net.Pipe()
	defer far.Close()
	go tls.Client(near, &tls.Config{ServerName: "localhost"}).HandshakeContext(t.Context())
	hello := make([]byte, 16<<10)
	return hello[:must[int](t)(far.Read(hello))]
}

// startOverloadedMember starts a member at which many hosts begin handshakes until the test ends.
func startOverloadedMember(t *testing.T) *Member {
	m, secure := newMember(t, "m1", "--auto-tls"), freePort(t)
	m.Args = append(m.Args, fmt.Sprintf("--listen-client-urls=http://%s,https://%s", m.Client, secure))
	m.Env = append(m.Env, "GOMAXPROCS=1")
	m.Start(t)

	hello := clientHello(t)
	var hosts sync.WaitGroup
	t.Cleanup(hosts.Wait)
	for n := range 500 {
		from := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 2, byte(n/250), byte(1+n%250))}}
		hosts.Go(func() {
			for t.Context().Err() == nil {
				if conn, err := from.DialContext(t.Context(), "tcp", secure); err == nil {
					_, _ = conn.Write(hello)
					_, _ = conn.Read(make([]byte, 1))
					_ = conn.Close()
				}
			}
		})
	}
	return m
}

func TestOverloadShowsInTheMetricsTheLogAndTheDoctor(t *testing.T) {
	m := startOverloadedMember(t)
	eventually(t, "leases are paused", func() bool {
		return metric(t, m, "muster_server_overloaded") == 1 && metric(t, m, "muster_leases_paused_seconds_total") > 0
	})
	eventually(t, "doctor reports it", func() bool {
		r := runProgram(t, nil, "", muster, "ctl", "--endpoints="+m.Client, "doctor")
		return strings.Contains(r.stdout, "m1 is overloaded")
	})
	wantText(t, m.Log(), "many hosts are waiting")
}
