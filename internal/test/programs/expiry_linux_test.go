package programs

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

func TestOnlyNamedNodesCountAsHostsWhenProgramsExpire(t *testing.T) {
	slot.Parallel(t)
	c := cluster.New(t, muster, cluster.Loopback, 1)
	c.StartAll(t)
	member := c.Members[0]
	o := observe(t, sdk.Config{Endpoints: []string{member.Client}})
	register := func(host, node string) {
		url := member.URL(member.Client) + "/v1/services/web/instances/" + host
		body := strings.NewReader(`{"endpoints":[{"addr":"127.0.0.1","port":80}],"ttl":3,"node":"` + node + `"}`)
		q := must(http.NewRequestWithContext(t.Context(), http.MethodPut, url, body))
		q.Header.Set("Muster-Host", host)
		r := must(http.DefaultClient.Do(q))
		r.Body.Close()
		if r.StatusCode != http.StatusOK {
			t.Fatalf("registering %s: %s", host, r.Status)
		}
	}
	awaitKeys := func(prefix string, n int64, what string) {
		cluster.Eventually(t, timeout, 50*time.Millisecond, what, func() bool {
			return must(o.Get(t.Context(), prefix, sdk.WithPrefix())).Count == n
		})
	}

	for _, pod := range []string{"pod-1", "pod-2", "pod-3"} {
		register(pod, "")
	}
	register("h1", "h1")
	awaitKeys(keyspace.Instances, 0, "the instances expire and are not kept")
	awaitKeys(hostrecord.HostKey("h1"), 1, "the named node is lost")
	awaitKeys(hostrecord.HostPrefix, 1, "no other node is lost")
}
