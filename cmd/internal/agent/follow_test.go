package agent

import (
	"log/slog"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/spf13/pflag"
	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/cmd/internal/member"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/registrytest"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

const followUsed = "follow: used\n"

// newFollowFixture is like newFixture, but the member serves the registry's topics.
func newFollowFixture(t *testing.T) *fixture {
	f := newHostFixture(t)
	cfg, parts, flags := server.Default(), member.DefaultParts(), pflag.NewFlagSet("", pflag.ContinueOnError)
	cfg.Logger, cfg.Registry = slog.New(slog.DiscardHandler), prometheus.NewRegistry()
	parts.AddFlags(flags)
	f.ok(flags.Set("dns-listen", "127.0.0.1:0"))
	f.ok(parts.Mount(&cfg))
	f.startMember(cfg, "http", sdk.Config{})
	return f
}

func (f *fixture) registerElsewhere(services ...string) {
	for _, name := range services {
		ns, svc, err := registry.ParseService(name)
		f.ok(err)
		key, value := registrytest.Registered(registry.Instance{
			NS: ns, Svc: svc, ID: "a", Node: "h2", Endpoints: []registry.Endpoint{{Addr: "10.0.0.2", Port: 80}},
		})
		f.done(f.root.Put(f.ctx, key, value))
	}
}

func (f *fixture) awaitFollowed(want string) {
	f.Helper()
	f.await("the agent follows "+want, func() bool {
		d, _ := f.agent.cache.status().Details.(copyStatus)
		return strings.Join(d.Followed, " ") == want
	})
}

func TestPinsChangeAtAReload(t *testing.T) {
	f := newFollowFixture(t)
	f.registerElsewhere("db", "mail.shop", "other")
	f.start(withHTTP + withService + followUsed + "pin: [DB, typo]\n")
	f.awaitReady()
	f.awaitFollowed("db")
	if status := f.status(); !strings.Contains(status, `follows only what is used; pinned: 2 (not registered: "typo")`) || f.gauge("muster_agent_copy_partial", "") != 1 {
		t.Errorf("muster_agent_copy_partial is %v; status:\n%s", f.gauge("muster_agent_copy_partial", ""), status)
	}
	f.await("the host record has the mode", func() bool { return strings.Contains(f.registry(), `"follow":"used"`) })

	f.configure(withHTTP + withService + "pin: [db]\n")
	f.wantFailure("cannot change follow", "reload")
	f.configure(withHTTP + withService + followUsed + "pin: [db/a]\n")
	f.wantFailure(`--pin "db/a"`, "reload")
	f.configure(withHTTP + withService + followUsed + "pin: [db, mail.shop]\n")
	f.done(f.command("reload"))
	f.awaitFollowed("db mail.shop")

	// The agent sees a drain of its own instance without following that service.
	f.done(f.root.Put(f.ctx, registry.NodeOverrideKey("h1"), (&registry.Override{Admin: registry.AdminDrain}).Encode()))
	f.awaitProblem("services", "drain")
	f.awaitFollowed("db mail.shop")
}

func TestTargetsOfPinsAndTheOwnAddressAreFollowed(t *testing.T) {
	f := newFollowFixture(t)
	f.registerElsewhere("pg", "other")
	for name, target := range map[string]string{"db": "primary.svc.muster.internal", "primary": "pg.svc.muster.internal"} {
		policy := registry.Service{NS: "default", Name: name, ExternalName: target}
		f.done(f.root.Put(f.ctx, registry.ServiceKey("default", name), policy.Encode()))
	}
	f.start(withHTTP + withService + followUsed + "pin: [db]\n")
	f.awaitFollowed("db pg primary")
	f.await("the agent follows its own address", func() bool {
		s := f.agent.cache.catalog.Load().Snapshot()
		host, _ := s.Host("h1")
		ip, err := netip.ParseAddr(host.Addr)
		return err == nil && s.Knows(catalog.AddrTopic("", ip))
	})
}

func TestOnlyPinsFromTheStartDecideReadiness(t *testing.T) {
	f := newFollowFixture(t)
	f.registerElsewhere("db", "mail")
	f.start(withHTTP + followUsed + "pin: db\n")
	f.awaitReady()
	f.stopMember()
	f.configure(withHTTP + followUsed + "pin: [db, mail]\n")
	f.done(f.command("reload"))
	f.awaitProblem("copy", `have not been read from the cluster yet, so lookups of them fail: "mail"`)
	f.wantCode("/readyz", "", http.StatusOK)

	f.start(withHTTP + followUsed + "pin: [db, mail]\n")
	f.wantUnready()
	f.start(withHTTP + followUsed + "pin: db\n")
	f.wantCode("/readyz", "", http.StatusOK)
	f.wantCode("/v1/services/db", "", http.StatusOK)
	f.wantCode("/v1/services/mail", "", http.StatusServiceUnavailable)
}

func TestARefusedPinIsAProblem(t *testing.T) {
	f := newFollowFixture(t)
	f.registerElsewhere("db")
	f.enableAuth()
	f.grant("nobody", authpb.Permission_READ, registry.Ref{NS: "default", Svc: "other"}.InstanceKey())
	f.start(withHTTP + followUsed + "pin: db\nuser: nobody\npassword-file: $DIR/nobody.pw\n")
	f.awaitProblem("copy", `may not read these pinned services: "db"`)
	f.wantCode("/readyz", "", http.StatusOK)
	f.grant("nobody", authpb.Permission_READ, "/muster/")
	f.awaitFollowed("db")
	f.awaitNoProblem("copy")
}

func TestARefusedLookupIsAProblem(t *testing.T) {
	f := newFollowFixture(t)
	f.enableAuth()
	f.grant("nobody", authpb.Permission_READ, registry.Ref{NS: "default", Svc: "other"}.InstanceKey())
	f.start(withHTTP + followUsed + "user: nobody\npassword-file: $DIR/nobody.pw\n")
	f.await("the catalog is loaded", func() bool { return f.agent.cache.usable() == nil })
	if _, err := f.agent.cache.catalog.Load().Require(f.ctx, catalog.ServiceTopic("", "db")); err == nil {
		t.Fatal("the service is followed")
	}
	f.awaitProblem("copy", "needs read permission for /muster/v1/inst/default/db/")
	f.grant("nobody", authpb.Permission_READ, "/muster/")
	f.awaitNoProblem("copy")
}

func TestAnAliasCheckFollowsItsTarget(t *testing.T) {
	f := newFollowFixture(t)
	f.registerElsewhere("db", "other")
	f.start(withHTTP + followUsed + "node-addr: 10.0.0.1\nservices: [{name: web, ports: {http: 80}, checks: [{alias: db, interval: 100ms}]}]\n")
	f.await("the catalog is loaded", func() bool { return f.agent.cache.usable() == nil })
	f.awaitReady()
	f.awaitFollowed("db")
}

func TestFollowAndPinComeFromVariables(t *testing.T) {
	slot.Parallel(t)
	env := map[string]string{"MUSTER_FOLLOW": "used", "MUSTER_PIN": "db,mail.shop"}
	c, err := loadSettings(nil, func(name string) string { return env[name] })
	if err != nil {
		t.Fatal(err)
	}
	if p := c.parts[0].(*followPart); p.scope != catalog.FollowUsed || strings.Join(p.names, " ") != "db mail.shop" {
		t.Errorf("got %v and %q", p.scope, p.names)
	}
	env["MUSTER_FOLLOW"] = "some"
	if _, err := loadSettings(nil, func(name string) string { return env[name] }); err == nil || !strings.Contains(err.Error(), `use "all" or "used"`) {
		t.Errorf("got %v", err)
	}
}
