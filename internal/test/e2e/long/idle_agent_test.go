package long

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

var idleFor = flag.Duration("idle", 0, "count the requests of idle agents for this long (make idle-agent)")

// One agent has a cluster of three members to itself. It serves a lookup on each port every second,
// while an administrator changes the registry twice a second.
func TestAnIdleAgentSendsLittleButRenewals(t *testing.T) {
	if *idleFor == 0 {
		t.Skip("run with -idle 2m to measure")
	}
	for _, name := range []string{"enrolled-all", "enrolled-used", "password-all", "password-used", "enrolled-portless"} {
		t.Run(name, func(t *testing.T) {
			slot.Parallel(t)
			login, mode, _ := strings.Cut(name, "-")
			c, metricsAddrs := harness.StartMetered(t)
			for _, user := range []string{"agent", "reader"} {
				c.Ctl(t, "user", "add", user+":secret")
				c.Ctl(t, "role", "add", user)
				c.Ctl(t, "user", "grant-role", user, user)
				c.Ctl(t, "role", "grant-permission", user, "readwrite", "/", "--prefix")
			}
			h := harness.NewEnrolledHost(t, "services: [{name: web, ports: {http: 80}}]\n")
			h.Etcd = ""
			h.Write(t, "password", "secret\n")
			args := []string{"--enroll-file=" + c.TokenFile(t, "--for=agent", "--name=web-1", "--services=web")}
			if login == "password" {
				args = []string{"--user=agent", "--password-file=password", "--endpoints=" + strings.Join(c.Endpoints(), ","), "--cacert=" + c.Profile("default") + "/ca.crt"}
			}
			switch mode {
			case "portless":
				h.DNS, h.HTTP, h.Consul = "", "", ""
			case "used":
				args = append(args, "--follow=used")
			}
			h.Run(t, nil, append(args, "--default-user=reader", "--default-password-file=password")...)
			admin := harness.Must[*sdk.Client](t)(sdk.Open(t.Context(),
				sdk.Config{Endpoints: c.Endpoints(), TLS: harness.ProfileTLS(t, c.Profile("default"))}))
			defer admin.Close()
			work := func(d time.Duration) (puts float64) {
				for end := time.Now().Add(d); time.Now().Before(end); <-time.After(time.Second) {
					for range 2 {
						puts++
						harness.Must[sdk.PutResult](t)(admin.Put(t.Context(),
							"/muster/v1/unrelated", fmt.Append(nil, puts)))
					}
					if mode != "portless" {
						harness.AwaitAddresses(t, h.DNS, harness.WebName, "127.0.0.1")
						harness.WantText(t, harness.MustRequest(t, "", "GET", h.HTTP+"/v1/services/web", ""),
							"127.0.0.1")
						harness.WantText(t, harness.MustRequest(t, "", "GET", h.Consul+"/v1/health/service/web", ""),
							"127.0.0.1")
					}
				}
				return puts
			}
			h.AwaitStatus(t, "1 registered")
			work(20 * time.Second)
			before, began := harness.RequestsByMethod(t, metricsAddrs), time.Now()
			before["Put"] += work(*idleFor)
			after, seconds := harness.RequestsByMethod(t, metricsAddrs), time.Since(began).Seconds()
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
