package dnsserver

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/testutil/partialtest"
)

// A gatedSource knows the service web at first. Its Require method blocks until the gate is opened,
// whatever the deadline, and then makes api known too.
type gatedSource struct {
	*fakeSource
	later *catalog.Snapshot
	gate  chan struct{}
}

func (g *gatedSource) Require(context.Context, ...catalog.Topic) (*catalog.Snapshot, error) {
	<-g.gate
	g.snap.Store(g.later)
	return g.later, nil
}

func TestWaitingQueriesAreBoundedAndDelayNoOthers(t *testing.T) {
	t.Parallel()
	var first, later *catalog.Snapshot
	synctest.Test(t, func(t *testing.T) {
		c := partialtest.Start(t)
		c.Write("inst web/a 10.0.0.1:80", "inst api/a 10.0.0.2:80")
		r := newOfflineServer(t, c.OpenPartial(nil))
		r.ask("web.svc", dns.TypeA)
		first = r.Snapshot()
		r.ask("api.svc", dns.TypeA)
		later = r.Snapshot()
	})
	for _, network := range []string{"udp", "tcp"} {
		t.Run(network, func(t *testing.T) {
			source := &gatedSource{sourceOf(first), later, make(chan struct{})}
			s := open(t, Config{Source: source, Loops: 1})
			ctx, openGate := context.WithCancel(t.Context())
			defer openGate()
			context.AfterFunc(ctx, func() { close(source.gate) })
			conn := dial(t, network, s)
			send := func(name string) {
				t.Helper()
				if _, err := conn.Write(packed(t, name+zone, dns.TypeA)); err != nil {
					t.Fatal(err)
				}
			}
			expect := func(want string) {
				t.Helper()
				if m, err := conn.ReadMsg(); err != nil || summary(m) != want {
					t.Fatalf("got %v, %v; want %s", m, err, want)
				}
			}
			// Leave room for one waiting query.
			slots := map[string]chan struct{}{"udp": s.subscriber.udp, "tcp": s.subscriber.tcp}[network]
			for range cap(slots) - 1 {
				slots <- struct{}{}
			}
			send("api.svc")
			send("web.svc")
			expect("NOERROR 10.0.0.1")
			send("api.svc")
			if network == "udp" {
				expect("SERVFAIL")
			}
			openGate()
			expect("NOERROR 10.0.0.2")
			if network == "tcp" {
				expect("NOERROR 10.0.0.2")
			}
		})
	}
}
