package agent

import (
	"os"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

const withPrograms = "etcd-listen: 127.0.0.1:0\ndrain: {delay: 10ms}\n"

// connectToAgent returns a client of the agent's etcd port.
func (f *fixture) connectToAgent() *sdk.Client {
	c := must.Have(sdk.Open(f.ctx, sdk.Config{Endpoints: []string{f.address("etcd-listen")}}))(f.T)
	f.Cleanup(func() { c.Close() })
	return c
}

func (f *fixture) announce(c *sdk.Client, svc, node string) registry.Ref {
	in := discovery.Instance{Svc: svc, Node: node, Endpoints: []discovery.Endpoint{{Addr: "10.0.0.9", Port: 80}}}
	a := must.Have(discovery.Announce(f.ctx, c, in))(f.T)
	f.Cleanup(func() { a.Close(f.ctx) })
	return registry.Ref(a.Ref())
}

func (f *fixture) instance(ref registry.Ref) registry.Instance {
	rec, _, err := registry.New(registry.Config{Store: f.root}).Get(f.ctx, ref)
	f.ok(err)
	return rec.Instance
}

// drainer returns the author of the override of h1, or "" if it has none.
func (f *fixture) drainer() string {
	kv, _ := must.Have(f.root.Get(f.ctx, registry.NodeOverrideKey("h1")))(f.T).First()
	o, _ := registry.DecodeOverride(registry.Ref{}, kv.Value)
	return o.By
}

func (f *fixture) wantDrainer(when, want string) {
	f.Helper()
	if got := f.drainer(); got != want {
		f.Fatalf("%s, the node is drained by %q; want %q", when, got, want)
	}
}

const byAgent = "muster agent drain"

func TestAProgramGetsTheNodeOfItsAgentAndKeepsItsID(t *testing.T) {
	f := newFixture(t)
	f.start(withPrograms)
	host, c := must.Have(os.Hostname())(t), f.connectToAgent()
	own := strings.ToLower(registry.DefaultNode(host))
	for want, ref := range map[string]registry.Ref{
		"h1":                f.announce(c, "relayed", ""),
		"h9":                f.announce(c, "named", "h9"),
		registry.Label(own): f.announce(f.root, "direct", ""),
	} {
		if in := f.instance(ref); in.Node != want || in.ID != registry.HostLabel(host)+"-80" {
			t.Errorf("%s has the node %q; want %q, and the host name in its ID", ref, in.Node, want)
		}
		if got := f.instance(ref).NodeAssumed; got != (ref.Svc != "named") {
			t.Errorf("%s: NodeAssumed is %t; want it only for a default node", ref, got)
		}
	}

	for _, tc := range []struct{ svc, given, id, node string }{
		{"sidecar", "", registry.LocalID(own, "sidecar"), "h1"}, {"other", "h9", "h9-other", "h9"},
	} {
		text := "services: [{name: " + tc.svc + ", addr: 10.0.0.9, ports: {http: 80}}]"
		cfg := must.Have(registrar.Parse([]byte(text), func(cfg *registrar.Config) { cfg.Node.Name = tc.given }))(t)
		r := must.Have(registrar.Open(f.ctx, cfg, registrar.Options{Store: registrar.NewStore(c), Via: c}))(t)
		t.Cleanup(r.Abandon)
		ref := registry.Ref{NS: "default", Svc: tc.svc, ID: tc.id}
		f.await("the sidecar has registered", func() bool { return f.instance(ref).ID != "" })
		if got := f.instance(ref).Node; got != tc.node {
			t.Errorf("%s has the node %q; want %q", ref, got, tc.node)
		}
	}
}

func TestADrainCoversTheNodeUntilItIsCancelledOrTheAgentStarts(t *testing.T) {
	f := newFixture(t)
	f.start(withPrograms)
	f.wantOutput("drained", "drain", "--wait")
	f.wantDrainer("after a drain", byAgent)
	f.wantOutput("not in maintenance", "maintenance")
	f.wantOutput("drain cancelled", "drain", "--cancel")
	f.wantDrainer("after its cancellation", "")

	f.wantOutput("drained", "drain", "--wait")
	f.stop()
	f.wantDrainer("during the shutdown", byAgent)
	f.start(withPrograms)
	f.await("the start has ended the drain", func() bool { return f.drainer() == "" })

	f.stopMember()
	f.wantFailure("the drain is not complete", "drain", "--wait")
}

func TestInstancesSayThatTheirAgentIsDrained(t *testing.T) {
	f := newFixture(t)
	f.start(withPrograms + `services:
  - {name: web, ports: {http: 80}}
  - {name: old, ports: {http: 81}, draining: true}
`)
	f.awaitReady()
	own := func(svc string) registry.Instance {
		return f.instance(registry.Ref{NS: "default", Svc: svc, ID: "h1-" + svc})
	}

	f.wantOutput("drained", "drain", "--wait")
	if web, old := own("web"), own("old"); !web.AgentDrained || old.AgentDrained {
		t.Errorf("AgentDrained is %t for web and %t for old, which drains itself", web.AgentDrained, old.AgentDrained)
	}
	f.wantOutput("drain cancelled", "drain", "--cancel")
	f.await("web is back", func() bool {
		web := own("web")
		return web.State != registry.StateDraining && !web.AgentDrained
	})
}

func TestTheDrainsOfAnAgentAndAnOperatorAreIndependent(t *testing.T) {
	f := newFixture(t)
	f.start(withPrograms)
	drain := func() {
		o := registry.Override{Admin: registry.AdminDrain, By: "ann"}
		f.done(registry.SetNodeOverride(f.ctx, f.root, "h1", o, time.Hour))
	}
	resume := func() { f.done(registry.EndNodeOverride(f.ctx, f.root, "h1", "ann", "")) }

	drain()
	f.wantOutput("drained", "drain", "--wait")
	f.wantDrainer("after the agent's later drain", "ann")
	resume()
	f.await("the agent's drain holds again", func() bool { return f.drainer() == byAgent })
	resume()
	f.wantDrainer("after a second resume", byAgent)

	drain()
	f.wantOutput("drain cancelled", "drain", "--cancel")
	f.wantDrainer("after the agent's cancellation", "ann")
	resume()
	f.wantDrainer("after both have ended", "")
}

func TestAnAgentThatMayNotDrainItsNodeSaysDrainedOnlyIfItIsAlone(t *testing.T) {
	f := newFixture(t)
	f.enableAuth()
	f.grant("guest", authpb.Permission_READWRITE, "/muster/v1/inst/")
	f.grant("guest", authpb.Permission_READWRITE, "/muster/v1/health/")
	f.start(withService + "drain: {delay: 10ms}\nuser: guest:guest-1\n")
	f.awaitReady()
	f.wantOutput("drained", "drain", "--wait")
	f.announce(f.root, "api", "h1")
	f.wantFailure("readwrite /muster/v1/ovr-node/h1", "drain", "--wait")
}

func TestADrainSparesASuccessorWithTheSameNodeName(t *testing.T) {
	f := newFixture(t)
	f.start(withService + withPrograms)
	f.awaitReady()
	recorded := func(f *fixture) func() bool {
		return func() bool { return !strings.Contains(f.status(), "not recorded") }
	}
	f.await("the first agent is recorded", recorded(f))
	next := &fixture{T: t, ctx: f.ctx, dir: t.TempDir(), endpoint: f.endpoint}
	t.Cleanup(next.stop)
	next.start(withService)
	f.await("its successor is recorded", recorded(next))

	f.wantOutput("only this agent's services", "drain", "--wait")
	f.wantDrainer("after the first agent's drain", "")
}

func TestADrainWaitsForTheDNSTTLsOfItsNode(t *testing.T) {
	f := newFixture(t)
	f.start(withService + withPrograms)
	f.awaitReady()
	f.announce(f.root, "api", "h1")
	f.announce(f.root, "remote", "h2")
	setTTL := func(service string, seconds uint32) {
		policy := registry.Service{NS: "default", Name: service, DNSTTL: seconds}
		f.ok(registry.New(registry.Config{Store: f.root}).PutService(f.ctx, policy))
	}
	setTTL("remote", 86400)

	for _, service := range []string{"web", "api"} { // the agent's own, and a program's
		setTTL(service, 1)
		began := time.Now()
		f.wantOutput("drained", "drain", "--wait")
		if took := time.Since(began); took < 2*time.Second {
			t.Errorf("%s: the drain took %v, want its TTL and a second", service, took)
		}
		f.wantOutput("drain cancelled", "drain", "--cancel")
		setTTL(service, 0)
	}
}
