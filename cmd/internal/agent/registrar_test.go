package agent

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

// awaitStored waits until the registry contains each of the given strings. A string that begins
// with "!" must be absent instead.
func (f *fixture) awaitStored(texts ...string) {
	f.Helper()
	f.await("the registry has "+strings.Join(texts, ", "), func() bool {
		all := f.registry()
		for _, text := range texts {
			if text, absent := strings.CutPrefix(text, "!"); strings.Contains(all, text) == absent {
				return false
			}
		}
		return true
	})
}

func TestRoleWithOnlyItsOwnKeysRegistersWhatItMay(t *testing.T) {
	f := newFixture(t)
	f.enableAuth()
	allow := func(service string) {
		for _, kind := range []string{"inst", "health"} {
			f.grant("nobody", authpb.Permission_READWRITE, "/muster/v1/"+kind+"/default/"+service+"/")
		}
	}
	allow("web")
	f.start("user: nobody\npassword-file: $DIR/nobody.pw\nlease-ttl: 3s\nnode-addr: 10.0.0.1\nservices: [{name: db}, {name: web}]\n")
	f.awaitProblem("services", "readwrite /muster/v1/inst/default/db/ --prefix")
	f.awaitStored("h1-web")
	if _, err := f.command("status", "--ready"); err == nil || f.gauge("muster_agent_rejected_instances", "") != 1 {
		t.Errorf("status --ready: %v; rejected: %v", err, f.gauge("muster_agent_rejected_instances", ""))
	}
	allow("db")
	f.awaitReady()

	lease, key := f.agent.registrar.Status().Lease, "/muster/v1/inst/default/db/"
	f.done(f.auth.RoleRevokePermission(f.ctx, &pb.AuthRoleRevokePermissionRequest{Role: "nobody", Key: []byte(key), RangeEnd: []byte(sdk.PrefixEnd(key))}))
	f.awaitProblem("services", "default/db/h1-db cannot be stored")
	f.awaitStored("h1-web", "!h1-db")
	if f.agent.registrar.Status().Lease == lease {
		t.Error("the lease with the forbidden key is still in use")
	}
}

func TestOtherHostWithTheSameNodeNameIsReported(t *testing.T) {
	slot.Parallel(t)
	for name, settings := range map[string]string{"with a catalog": withHTTP, "without": ""} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			register := func(service, addr string) *registrar.Registrar {
				r, err := registrar.Open(f.ctx, registrar.Config{
					Node: registrar.NodeConfig{Name: "h1", Addr: addr}, Lease: registrar.LeaseConfig{TTL: 4 * time.Second},
					Services: []registrar.ServiceConfig{{Name: service}},
				}, registrar.Options{Store: registrar.NewStore(f.root)})
				f.ok(err)
				t.Cleanup(r.Abandon)
				return r
			}
			register("neighbour", "127.0.0.1")
			other := register("api", "192.0.2.9")
			f.awaitStored("h1-api", "h1-neighbour")
			f.start(withService + settings)
			f.awaitProblem("services", "another host, at 192.0.2.9")
			f.awaitStored("h1-api", "h1-web")
			f.ok(other.Close(f.ctx))
			f.awaitNoProblem("services")
		})
	}
}

func TestStatusNamesWhatKeepsAServiceOutOfTraffic(t *testing.T) {
	f := newFixture(t)
	f.ok(registry.New(registry.Config{Store: f.root}).Register(f.ctx, 0, registry.Registration{
		Instance: registry.Instance{Svc: "taken", ID: "h1-taken", Owner: "h2", Worker: true},
	}))
	f.ok(os.MkdirAll(f.path("data"), 0o700))
	for _, name := range []string{"lease.json", "api-services.json"} {
		f.write("data/"+name, "")
	}
	f.start(withHTTP + "lease-ttl: 3s\nnode-addr: 10.0.0.1\nservices: [{name: taken}, {name: quiet, checks: [{ttl: 1h}]}, {name: late, checks: [{ttl: 1s}]}]\n")
	for _, text := range []string{"h1-taken is registered by another", "h1-quiet is not registered yet: it is waiting", "h1-late/ttl is failing", "lease.json.damaged"} {
		f.awaitProblem("services", text)
	}
	f.awaitProblem("api", "api-services.json.damaged")
	f.stopMember()
	f.await("an error of the cluster is shown", func() bool {
		err := f.agent.registrar.Status().Error
		return err != "" && strings.Contains(f.problems("services"), err)
	})
}

func TestReloadAppliesNodeAndDrainSettingsOrFails(t *testing.T) {
	f := newFixture(t)
	const flagged = "service: [db]\n"
	f.start(withService + flagged)
	f.awaitStored("10.0.0.1", "h1-db")
	f.configure(flagged + "node-addr: 10.0.0.2\ndrain: {delay: 1s}\nservices: []\n")
	f.done(f.command("reload"))
	f.awaitStored("10.0.0.2", "!10.0.0.1", "!h1-web")
	if delay := *f.agent.registrar.Config().Drain.Delay; delay != time.Second {
		t.Errorf("drain.delay is %v", delay)
	}
	// These tagged addresses are invalid, but they cause an error only when a service uses them.
	f.configure(flagged + "node: {addr: 10.0.0.2, tagged_addrs: {'': ''}}\nservices: []\n")
	f.wantFailure(`service "db"`, "reload")
}

func TestSourceThatIsSwitchedOffLosesItsServicesAtOnce(t *testing.T) {
	f := newFixture(t)
	f.ok(os.Mkdir(f.path("conf.d"), 0o700))
	f.write("conf.d/file.yaml", "{name: file}")
	f.start(withService + "services-dir: $DIR/conf.d\nservice: [flag]\n")
	f.awaitStored("h1-file", "h1-flag", "h1-web")
	f.write("conf.d/file.yaml", "{nam: file}")
	f.wantFailure("file.yaml", "reload")
	f.start(withService + "services-dir: $DIR/conf.d\n")
	f.awaitProblem("files", "file.yaml")
	f.awaitStored("h1-file", "!h1-flag")
	f.start(withService)
	f.awaitStored("!h1-file", "h1-web")
}

func TestInvalidSourceSettingsStopTheStart(t *testing.T) {
	f := newFixture(t)
	for settings, want := range map[string]string{
		"service: ['a=b']":                    "--service",
		"service: [web, web]":                 "--service",
		"services-dir: $DIR/nosuch":           "--services-dir",
		"kubernetes-annotations: $DIR/nosuch": "--kubernetes-annotations",
		"api-unix: $DIR/no/such":              "api.unix",
		"lease-file: $DIR/no/such":            "lease file",
	} {
		f.configure("node-addr: 10.0.0.1\n" + settings)
		a, err := f.open()
		if err == nil {
			f.ok(a.close())
		}
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %s", settings, err, want)
		}
	}
}

func TestSidecarRegistersItsValidServicesUnderThePodsName(t *testing.T) {
	const pod = "web-1.4-7d9c-x"
	for name, value := range map[string]string{"POD_NAME": pod, "POD_NAMESPACE": "shop", "POD_IP": "10.1.0.7"} {
		t.Setenv(name, value)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	f := &fixture{T: t, ctx: ctx, dir: t.TempDir()} // t.Setenv rules out t.Parallel
	f.startMember(server.Default(), "http", sdk.Config{})
	defer func() { f.stop(); f.stopMember() }()
	f.write("agent.yaml", "endpoints: ['"+f.endpoint+"']\ndata-dir: "+f.path("data")+"\nkubernetes-annotations: "+f.path("pod"))

	for _, invalid := range []string{`muster.name="web"` + "\n" + `muster.check.htp="/"`, `muster.name="web"` + "\n" + `muster.ns="-"`} {
		f.write("pod", invalid)
		if a, err := f.open(); err == nil {
			f.ok(a.close())
			t.Errorf("started without a valid service: %s", invalid)
		}
	}
	f.write("pod", "muster.web.port=\"80\"\nmuster.db.check.htp=\"/\"\nmuster.job.ns=\"-\"\n")
	var err error
	f.agent, err = f.open()
	f.ok(err)
	f.awaitStored(registry.Label(pod)+"-shop-web", "!/db/", "!/job/")
	f.awaitProblem(podSource, "htp")
	f.awaitProblem(podSource, `service "job"`)

	f.write("pod", "muster.db.port=\"81\"\nmuster.db.id=\"x\"\nmuster.other.name=\"db\"\nmuster.other.id=\"x\"\n")
	f.wantFailure("defined twice", "reload")
	f.write("pod", "muster.db.port=\"81\"\n")
	f.done(f.command("reload"))
	f.awaitStored("/db/", "!/web/")
	f.awaitNoProblem(podSource)
}

func TestAliasFollowsServicesOfOtherHosts(t *testing.T) {
	slot.Parallel(t)
	for name, settings := range map[string]string{"with a catalog": withHTTP, "without": ""} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			for id, status := range map[string]registry.Status{
				"a": registry.StatusPassing, "b": registry.StatusWarning, "c": registry.StatusCritical,
			} {
				f.ok(registry.New(registry.Config{Store: f.root}).Register(f.ctx, 0, registry.Registration{
					Instance: registry.Instance{Svc: "db", ID: id, Worker: true},
					Health:   &registry.Health{Status: status},
				}))
			}
			f.start(settings)
			f.awaitReady()
			alias := aliasPart{agent: f.agent}
			for target, want := range map[string]registry.Status{
				"db": registry.StatusPassing, "DB.default/b": registry.StatusWarning, "db/c": registry.StatusCritical,
				"db/nosuch": registry.StatusCritical, "db.other": registry.StatusCritical,
				"no_such": registry.StatusCritical,
			} {
				f.await(target+" is "+want.String(), func() bool {
					got := alias.probe(f.ctx, registry.Check{Target: target})
					return got.Status == want && !got.Undecided
				})
			}
			f.stopMember()
			f.await("an outage decides nothing", func() bool {
				ctx, cancel := context.WithTimeout(f.ctx, 50*time.Millisecond)
				defer cancel()
				return alias.probe(ctx, registry.Check{Target: "db"}).Undecided
			})
		})
	}
}

func TestAliasThatMayNotBeReadFails(t *testing.T) {
	f := newFixture(t)
	f.enableAuth()
	f.start(withHTTP + "user: nobody\npassword-file: $DIR/nobody.pw\n")
	got := (&aliasPart{agent: f.agent}).probe(f.ctx, registry.Check{Target: "db"})
	if got.Undecided || got.Status != registry.StatusCritical || !strings.Contains(got.Output, "grant") {
		t.Errorf("got %+v", got)
	}
}
