package agent

import (
	"context"
	"flag"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

var agents = flag.Int("agents", 3, "how many agents the rolling restart has")

// Every agent is queried continuously, even while it restarts, and no query is retried.
func TestARollingRestartMissesNoService(t *testing.T) {
	c := startCluster(t, 1)
	var hosts []*host
	addr := func(i int) string { return fmt.Sprint("10.0.0.", i) }
	for i := range *agents {
		checked := fmt.Sprintf("{name: s%d, addr: %s, ports: {http: 80}, checks: [{tcp: '%s'}, {ttl: 10m}]}", i, addr(i), member(c))
		h := newHost(t, c.Endpoints(), fmt.Sprint("h", i), "api-http: 127.0.0.1:0", checked)
		eventually(t, "the ttl check", "204 ", func() string { return call("PUT", h.address("api-http"), "/v1/pass/ttl", "") })
		hosts = append(hosts, h)
	}
	for _, h := range hosts {
		for i := range hosts {
			h.awaitAddresses(fmt.Sprint("s", i), addr(i))
		}
	}
	leases := sorted(strings.Fields(ctl(t, c, "lease list")))

	var load sync.WaitGroup
	var asked, restarting atomic.Int64
	ctx, cancel := context.WithCancel(t.Context())
	defer load.Wait()
	defer cancel()
	for at, h := range hosts {
		dns, http := h.dns, h.http
		for _, ask := range []func(string) answer{func(s string) answer { return resolve(dns, s) }, func(s string) answer { return lookup(http, s) }} {
			load.Go(func() {
				for n := 0; ctx.Err() == nil; n++ {
					for _, i := range []int{int(restarting.Load()), n % len(hosts)} {
						if got := ask(fmt.Sprint("s", i)); got.text != addr(i) {
							t.Errorf("agent %d, service %d: got %q", at, i, got.text)
							cancel()
						}
						asked.Add(1)
					}
					if int(restarting.Load()) != at {
						<-time.After(20 * time.Millisecond)
					}
				}
			})
		}
	}
	for range 2 {
		for i, h := range hosts {
			restarting.Store(int64(i))
			h.restart()
			eventually(t, "readiness", "200 ready\n", func() string { return call("GET", h.address("api-http"), "/ready", "") })
		}
	}
	equal(t, "leases", sorted(strings.Fields(ctl(t, c, "lease list"))), leases)
	t.Logf("%d queries and lookups during %d restarts", asked.Load(), 2*len(hosts))
}

func TestSocketsOfEarlierConfigurationAreClosed(t *testing.T) {
	c := startCluster(t, 1)
	h := newHost(t, c.Endpoints(), "h", "metrics-listen: 127.0.0.1:0")
	metrics := h.address("metrics-listen")
	h.base = strings.Replace(h.base, "metrics-listen: 127.0.0.1:0", "gateway-listen: "+metrics, 1)
	h.configure()
	h.restart()
	contains(t, call("GET", metrics, "/version", ""), "etcdserver")
	h.base = strings.Replace(h.base, "gateway-listen", "#", 1)
	h.configure()
	h.restart()
	eventually(t, "the port is closed", "true", func() string {
		conn, err := net.Dial("tcp", metrics)
		if err == nil {
			conn.Close()
		}
		return fmt.Sprint(err != nil)
	})
}
