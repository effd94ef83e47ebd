package e2e

import (
	"flag"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/sdk"
)

var idleFor = flag.Duration("idle", 0, "count the requests of idle agents for this long (make idle-agent)")

var receivedMessages = regexp.MustCompile(`(?m)^grpc_server_msg_received_total\{grpc_method="(\w+)".* (\S+)$`)

// requestsByMethod returns how many unary calls and stream messages the members have received.
func requestsByMethod(t *testing.T, metricsAddrs []string) map[string]float64 {
	counts := map[string]float64{}
	for _, addr := range metricsAddrs {
		for _, m := range receivedMessages.FindAllStringSubmatch(mustRequest(t, "", "GET", addr+"/metrics", ""), -1) {
			counts[m[1]] += must[float64](t)(strconv.ParseFloat(m[2], 64))
		}
	}
	return counts
}

// startMetered is like startManaged for three members, and returns where they serve their metrics.
func startMetered(t *testing.T) (c *managedCluster, metricsAddrs []string) {
	c = newManaged(t)
	for i := range 3 {
		m := c.NewMember(t)
		join := "--init=" + m.Client
		if i > 0 {
			join = "--enroll-file=" + c.TokenFile(t, "--for=member")
		}
		metricsAddrs = append(metricsAddrs, freePort(t))
		c.Launch(t, m, append(listenFlags(m), join, "--listen-metrics-urls=http://"+metricsAddrs[i])...)
		m.AwaitReady(t)
	}
	return c, metricsAddrs
}

// One agent has a cluster of three members to itself. It serves a lookup on each port every second,
// while an administrator changes the registry twice a second.
func TestAnIdleAgentSendsLittleButRenewals(t *testing.T) {
	if *idleFor == 0 {
		t.Skip("run with -idle 2m to measure")
	}
	for _, name := range []string{"enrolled-all", "enrolled-used", "password-all", "password-used", "enrolled-portless"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			login, mode, _ := strings.Cut(name, "-")
			c, metricsAddrs := startMetered(t)
			for _, user := range []string{"agent", "reader"} {
				c.Ctl(t, "user", "add", user+":secret")
				c.Ctl(t, "role", "add", user)
				c.Ctl(t, "user", "grant-role", user, user)
				c.Ctl(t, "role", "grant-permission", user, "readwrite", "/", "--prefix")
			}
			h := newEnrolledHost(t, "services: [{name: web, ports: {http: 80}}]\n")
			h.etcd = ""
			h.write(t, "password", "secret\n")
			args := []string{"--enroll-file=" + c.TokenFile(t, "--for=agent", "--name=web-1", "--services=web")}
			if login == "password" {
				args = []string{"--user=agent", "--password-file=password", "--endpoints=" + strings.Join(c.Endpoints(), ","), "--cacert=" + c.Profile("default") + "/ca.crt"}
			}
			switch mode {
			case "portless":
				h.dns, h.http, h.consul = "", "", ""
			case "used":
				args = append(args, "--follow=used")
			}
			h.run(t, nil, append(args, "--default-user=reader", "--default-password-file=password")...)
			admin := must[*sdk.Client](t)(sdk.Open(t.Context(), sdk.Config{Endpoints: c.Endpoints(), TLS: profileTLS(t, c.Profile("default"))}))
			defer admin.Close()
			work := func(d time.Duration) (puts float64) {
				for end := time.Now().Add(d); time.Now().Before(end); <-time.After(time.Second) {
					for range 2 {
						puts++
						must[sdk.PutResult](t)(admin.Put(t.Context(), "/muster/v1/unrelated", fmt.Append(nil, puts)))
					}
					if mode != "portless" {
						awaitAddresses(t, h.dns, webName, "127.0.0.1")
						wantText(t, mustRequest(t, "", "GET", h.http+"/v1/services/web", ""), "127.0.0.1")
						wantText(t, mustRequest(t, "", "GET", h.consul+"/v1/health/service/web", ""), "127.0.0.1")
					}
				}
				return puts
			}
			h.awaitStatus(t, "1 registered")
			work(20 * time.Second)
			before, began := requestsByMethod(t, metricsAddrs), time.Now()
			before["Put"] += work(*idleFor)
			after, seconds := requestsByMethod(t, metricsAddrs), time.Since(began).Seconds()
			var total float64
			var parts []string
			for _, method := range slices.Sorted(maps.Keys(after)) {
				if rate := (after[method] - before[method]) / seconds; rate != 0 {
					total += rate
					parts = append(parts, fmt.Sprintf("%s %.3f", method, rate))
				}
			}
			t.Logf("%.3f requests/s: %s", total, strings.Join(parts, ", "))
			if total > 0.15 {
				t.Error("the agent exceeds the limit of 0.15 requests/s")
			}
		})
	}
}
