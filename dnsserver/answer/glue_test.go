package answer_test

import (
	"fmt"
	"testing"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver/answer"
	"github.com/musterhq/muster/internal/registry"
)

func TestAnSRVRecordHasItsTargetsAddressAsGlue(t *testing.T) {
	snap := catalog.NewSnapshot(7, registry.Instance{
		ID: "h1", NS: "default", Svc: "web",
		Endpoints: []registry.Endpoint{{Name: "http", Proto: "tcp", Addr: "10.0.0.7", Port: 8080}},
	})
	zone, err := answer.NewZone(answer.Config{})
	if err != nil {
		t.Fatal(err)
	}
	a := zone.Build(snap, answer.Question{Name: "web.default.svc.muster.internal.", Type: dns.TypeSRV})
	const target = "h1.web.default.svc.muster.internal."
	got := fmt.Sprintf("%s %v %v", dns.RcodeToString[a.Rcode], a.Records, a.Glue)
	want := "NOERROR [web.default.svc.muster.internal.\t5\tIN\tSRV\t10 100 8080 " + target + "] " +
		"[[" + target + "\t5\tIN\tA\t10.0.0.7]]"
	if got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
