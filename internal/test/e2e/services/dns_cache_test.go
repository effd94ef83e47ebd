package services

import (
	"fmt"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/load/dnsload"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// grpcRequestCount returns the number of gRPC requests that a member has received, including
// internal ones.
func grpcRequestCount(t *testing.T, a harness.RegistryAPI) (sum int) {
	t.Helper()
	for line := range strings.Lines(a.Want(t, 200, "GET", "/metrics", "")) {
		if strings.HasPrefix(line, "grpc_server_started_total{") {
			n := 0
			if _, err := fmt.Sscan(line[strings.LastIndexByte(line, ' '):], &n); err != nil {
				t.Fatal(err)
			}
			sum += n
		}
	}
	return sum
}

func addressesOf(t *testing.T, m *harness.Member, name string) (found []string) {
	t.Helper()
	reply, err := dns.Exchange(new(dns.Msg).SetQuestion(name, dns.TypeA), m.DNS)
	if err != nil {
		t.Fatal(err)
	}
	for _, rr := range reply.Answer {
		found = append(found, rr.(*dns.A).A.String())
	}
	return found
}

// A DNS query must not cause a request to the store. In contrast, CoreDNS's etcd plugin reads each
// key's lease on every query.
func TestDNSQueriesCauseNoStoreRequests(t *testing.T) {
	slot.Parallel(t)
	m := harness.StartCluster(t, 1).Members[0]
	a := harness.RegistryOf(m)
	a.Register(t, "web/instances/a", `{"endpoints":[{"name":"http","addr":"10.0.0.1","port":1}],"ttl":60}`)
	const name = "web.svc.muster.internal."
	harness.Eventually(t, "the instance is in DNS", func() bool { return len(addressesOf(t, m, name)) > 0 })
	before := grpcRequestCount(t, a)
	r, err := dnsload.Run(t.Context(), dnsload.Config{Addr: m.DNS, Names: []string{name, "nope.svc.muster.internal."}, Total: 20000, Window: 16})
	if err != nil || r.Received < 10000 {
		t.Fatalf("%d queries were answered: %v", r.Received, err)
	}
	if before == 0 || grpcRequestCount(t, a) > before+10 {
		t.Errorf("the store had %d requests before %d queries, %d after them", before, r.Received, grpcRequestCount(t, a))
	}
}
