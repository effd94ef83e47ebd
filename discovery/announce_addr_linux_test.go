package discovery_test

import (
	"context"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/sdk"
)

// An idleListener listens on all addresses, and gets no connection.
type idleListener struct{ closed <-chan struct{} }

func (l idleListener) Accept() (net.Conn, error) {
	<-l.closed
	return nil, net.ErrClosed
}
func (idleListener) Close() error   { return nil }
func (idleListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv6unspecified, Port: 80} }

// The routes are those of a network namespace. The member is in memory, so that time can be fake.
func TestDefaultAddressesFollowTheHosts(t *testing.T) {
	const inside = "MUSTERTEST_IN_NAMESPACE"
	if os.Getenv(inside) == "" {
		slot.Parallel(t)
		prereq.Namespaces(t)
		cmd := exec.CommandContext(t.Context(), "unshare", "-rn", os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), inside+"=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return
	}

	synctest.Test(t, func(t *testing.T) {
		ip := func(args string) {
			out, err := exec.CommandContext(t.Context(), "ip", strings.Fields(args)...).CombinedOutput()
			if err != nil {
				t.Fatalf("ip %s: %v: %s", args, err, out)
			}
		}
		ip("link set lo up")
		ip("addr add 192.0.2.50/24 dev lo")
		cfg := sdk.Config{Endpoints: []string{"192.0.2.1:2379"}, Dial: membertest.Open(t).Dial}
		c := must.Get(sdk.Open(t.Context(), cfg))
		defer c.Close()
		instance := func(id string) discovery.Instance {
			chosen := discovery.Endpoint{Name: "chosen", Addr: "192.0.2.50", Port: 81}
			endpoints := []discovery.Endpoint{{Name: "http", Port: 80}, chosen}
			return discovery.Instance{Svc: "web", ID: id, Endpoints: endpoints}
		}

		a := must.Get(discovery.Announce(t.Context(), c, instance("plain")))
		defer a.Close(t.Context())
		must.Do(t, a.Report(t.Context(), discovery.StatusWarning, "slow"))

		var wg sync.WaitGroup
		defer wg.Wait()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		lead := func(ctx context.Context, l *election.Leadership) error {
			_, err := discovery.AnnounceLeader(ctx, l, instance("leader"))
			<-ctx.Done()
			return err
		}
		wg.Go(func() { _ = election.Run(ctx, c, "web", nil, lead) })
		wg.Go(func() { _ = discovery.Serve(ctx, c, instance("served"), idleListener{ctx.Done()}, new(http.Server)) })

		expect := func(after time.Duration, want string) []registry.Record {
			t.Helper()
			<-time.After(after)
			var records []registry.Record
			for _, id := range []string{"plain", "served", "leader"} {
				ref := registry.Ref{NS: "default", Svc: "web", ID: id}
				rec, there, err := registry.New(registry.Config{Store: c}).Get(t.Context(), ref)
				if e := rec.Instance.Endpoints; !there || e[0].Addr != want || e[1].Addr != "192.0.2.50" {
					t.Fatalf("%s: got %v, %v; want only the first endpoint at %s", id, e, err, want)
				}
				records = append(records, rec)
			}
			return records
		}
		first := expect(time.Second, "192.0.2.50")[0]

		ip("addr del 192.0.2.50/24 dev lo")
		if rec := expect(2*time.Minute, "192.0.2.50")[0]; rec.Rev != first.Rev {
			t.Error("the record was rewritten although the host has no new address")
		}

		ip("addr add 192.0.2.60/24 dev lo")
		if h := expect(registry.AddrAge+time.Second, "192.0.2.60")[0].Health; h == nil || h.Reason != "slow" {
			t.Errorf("the move changed the health to %+v", h)
		}
	})
}
