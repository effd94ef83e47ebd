package dnsserver_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver"
	"github.com/musterhq/muster/internal/registry"
)

// fixed is a Source that never changes. A real program would use a *catalog.Catalog.
type fixed struct{ snap *catalog.Snapshot }

func (f fixed) Snapshot() *catalog.Snapshot { return f.snap }
func (f fixed) Staleness() time.Duration    { return 0 }

func TestAServerAnswersFromAnySource(t *testing.T) {
	snap := catalog.NewSnapshot(7, registry.Instance{
		ID: "h1", NS: "default", Svc: "web",
		Endpoints: []registry.Endpoint{{Name: "http", Addr: "10.0.0.7", Port: 8080}},
	})
	s, err := dnsserver.Open(t.Context(), dnsserver.Config{Listen: "127.0.0.1:0", Source: fixed{snap}})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = s.Close() }()

	var m dns.Msg
	reply, err := dns.Exchange(m.SetQuestion("web.svc.muster.internal.", dns.TypeA), s.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	got, want := fmt.Sprint(reply.Answer[0]), "web.svc.muster.internal.\t5\tIN\tA\t10.0.0.7"
	if got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
