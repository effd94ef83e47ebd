package registrar

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/client/announced"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestTheCommandLearnsItsInstancesAsTheyAreStored(t *testing.T) {
	t.Setenv(announced.Variable, "outer/1")
	refs := []registry.Ref{{NS: "default", Svc: "web", ID: "h1-web"}}

	got := withInstances([]string{"MUSTER_INSTANCES=outer/1", "A=b"}, refs)
	if want := []string{"A=b", "MUSTER_INSTANCES=outer/1 web.default/h1-web"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestCopiesThatStartTogetherAreAllListed(t *testing.T) {
	slot.Parallel(t)
	s := startServer(t)
	w := watch(t, s)
	copies := map[uint32]*program{}
	for _, port := range []uint32{8081, 8082, 8083} {
		copies[port] = launch(t, "registrar", "run", "--name=web", "--node=h1", "--endpoints="+s.client,
			fmt.Sprintf("--port=%d/udp", port), "--", "sh", "-c", `echo "told $MUSTER_INSTANCES "; exec sleep 1000`)
	}

	for port, p := range copies {
		told, granted := "", ""
		for told == "" || granted == "" {
			switch line := p.await(t, ""); {
			case strings.HasPrefix(line, "told "):
				told = line
			case strings.Contains(line, "lease granted"):
				granted = line
			}
		}
		what := fmt.Sprintf("port %d is listed as its command was %s", port, told)
		cluster.Eventually(t, waitTimeout, 20*time.Millisecond, what, func() bool {
			for _, id := range []string{"h1-web", fmt.Sprint("h1-web-", port)} {
				if v := w.Snapshot().Instance("default", "web", id); v != nil && v.Instance.Endpoints[0].Port == port {
					return v.Instance.State == registry.StateUp && strings.Contains(told, "/"+id+" ") &&
						strings.Contains(granted, fmt.Sprintf("lease=%016x", v.Lease))
				}
			}
			return false
		})
	}
}
