package agent

import (
	"testing"

	"github.com/musterhq/muster/internal/registry"
)

func TestDNSTTLHintAppliesUnlessATTLIsSet(t *testing.T) {
	f := newFixture(t)
	in := registry.Instance{NS: "default", Svc: "web", ID: "a", DNSTTLHint: 1}
	in.Endpoints = []registry.Endpoint{{Addr: "10.0.0.1", Port: 80}}
	f.done(f.root.Put(f.ctx, in.Ref().InstanceKey(), in.Encode()))
	for _, c := range []struct{ setting, ttl string }{
		{"follow: all", "1"}, {"follow: used", "1"}, {"dns-ttl: 5s", "5"},
	} {
		f.start("dns-listen: 127.0.0.1:0\n" + c.setting + "\n")
		f.awaitAnswer("web.svc.muster.internal.", "\t"+c.ttl+"\tIN\tA\t10.0.0.1")
	}
}
