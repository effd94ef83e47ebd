package agent

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// hostRecord returns a node's record, which is zero if there is none.
func (f *fixture) hostRecord(node string) (h hostrecord.Host) {
	r, err := f.root.Get(f.ctx, hostrecord.HostKey(node))
	f.ok(err)
	if len(r.KVs) > 0 {
		h, err = hostrecord.Decode[hostrecord.Host](r.KVs[0].Value)
		f.ok(err)
	}
	return h
}

func (f *fixture) awaitRecorded() hostrecord.Host {
	f.Helper()
	f.await("the host is recorded", func() bool {
		return slices.ContainsFunc(f.agent.partStatuses(), func(s partStatus) bool { return s.Name == hostPartName && s.Summary == "recorded" })
	})
	return f.hostRecord(f.agent.registrar.Config().Node.Name)
}

func (f *fixture) hasAddressKey() bool {
	return strings.Contains(f.registry(), hostrecord.AddressPrefix)
}

func TestHostRecordFollowsStopsAndRestarts(t *testing.T) {
	f := newFixture(t)
	f.start(withService)
	f.awaitReady()
	first := f.awaitRecorded()
	if first.Addr != "10.0.0.1" || first.Lease != f.agent.registrar.Status().Lease || !slices.Equal(first.Services, []string{"web"}) {
		t.Errorf("running: %+v", first)
	}
	f.stop()
	if f.hostRecord("h1").Stopped.IsZero() || !f.hasAddressKey() {
		t.Errorf("stopped:\n%s", f.registry())
	}
	f.start(withService)
	if h := f.awaitRecorded(); !h.Stopped.IsZero() || h.Lease != first.Lease || !h.Joined.Equal(first.Joined) || h.Process == first.Process {
		t.Errorf("restarted: %+v, first %+v", h, first)
	}
	f.done(f.command("drain"))
	f.stop()
	if f.hostRecord("h1").Left.IsZero() || f.hasAddressKey() {
		t.Errorf("drained and stopped:\n%s", f.registry())
	}
}

func TestHostRecordFollowsADrain(t *testing.T) {
	f := newFixture(t)
	f.start(withService)
	f.awaitRecorded()
	f.done(f.command("drain"))
	f.await("the drain is recorded", func() bool { return f.hostRecord("h1").Draining })
	if h := f.hostRecord("h1"); h.State(true, false) != hostrecord.Up || h.State(false, false) != hostrecord.Left {
		t.Errorf("draining: %+v", h)
	}
	f.done(f.command("drain", "--cancel"))
	f.await("the end of the drain is recorded", func() bool { return !f.hostRecord("h1").Draining })
	if h := f.hostRecord("h1"); h.State(false, false) != hostrecord.Lost {
		t.Errorf("after the drain: %+v", h)
	}
}

func TestSidecarRecordsThePodsAddressAndNamesItsRemedyForAClash(t *testing.T) {
	for name, value := range map[string]string{"POD_NAME": "h1", "POD_NAMESPACE": "shop", "POD_IP": "10.1.0.7"} {
		t.Setenv(name, value)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	f := &fixture{T: t, ctx: ctx, dir: t.TempDir()} // t.Setenv rules out t.Parallel
	f.startMember(server.Default(), "http", sdk.Config{})
	defer func() { f.stop(); f.stopMember() }()
	f.write("pod", `muster.name="web"`)
	const sidecar = "kubernetes-annotations: $DIR/pod\nlease-ttl: 5s\n"
	f.start(sidecar)
	if h := f.awaitRecorded(); h.Addr != "10.1.0.7" || !h.ExpireWithLease {
		t.Errorf("got %+v", h)
	}
	f.configure(sidecar + "node-addr: 10.0.0.1\n")
	f.done(f.command("reload"))
	f.await("node-addr takes precedence", func() bool { return f.hostRecord("h1").Addr == "10.0.0.1" })

	lease, err := f.root.Grant(ctx, time.Hour)
	f.ok(err)
	f.done(f.root.Put(ctx, hostrecord.HostKey("h1"), hostrecord.Encode(hostrecord.Host{Addr: "10.1.0.8", Process: "other", Lease: lease.ID})))
	f.awaitProblem(hostPartName, "--node-name=$(POD_NAME)-$(POD_NAMESPACE)")

	f.stop()
	f.done(f.root.Delete(ctx, hostrecord.HostKey("h1")))
	f.start(sidecar + "expire-with-lease: false\n")
	if h := f.awaitRecorded(); h.ExpireWithLease {
		t.Errorf("a pod with a fixed address: got %+v", h)
	}
}

func TestHostWithoutServicesIsRecordedAndLeaves(t *testing.T) {
	f := newFixture(t)
	f.start("")
	h := f.awaitRecorded()
	if info, err := f.root.TimeToLive(f.ctx, h.Lease, true); err != nil || len(info.Keys) > 0 || h.Addr != "127.0.0.1" {
		t.Errorf("record %+v, lease %+v, %v", h, info, err)
	}
	f.stop()
	if f.hostRecord("h1").Left.IsZero() || f.hasAddressKey() {
		t.Errorf("stopped:\n%s", f.registry())
	}
}

func TestOnlyTheHostRecordCanAskToExpireWithTheLease(t *testing.T) {
	f := newFixture(t)
	f.configure("expire-with-lease: true\nhost-record: false\n")
	if _, err := f.open(); err == nil || !strings.Contains(err.Error(), "needs --host-record") {
		t.Fatalf("without a host record: got %v", err)
	}

	f.start("expire-with-lease: true\n")
	if h := f.awaitRecorded(); !h.ExpireWithLease || h.IsEmptyNode() {
		t.Errorf("got %+v", h)
	}
}

func TestHostRecordHasTheEpochOfItsInstances(t *testing.T) {
	f := newFixture(t)
	f.start(withService)
	f.awaitReady()
	h := f.awaitRecorded()
	r, err := f.root.Get(f.ctx, registry.Leased()[0], sdk.WithPrefix())
	f.ok(err)
	if len(r.KVs) != 1 || !strings.Contains(string(r.KVs[0].Value), fmt.Sprintf(`"epoch":%d`, h.Epoch)) {
		t.Errorf("record %+v, registry:\n%s", h, f.registry())
	}
}

func TestHostThatStopsInMaintenanceHasLeft(t *testing.T) {
	f := newFixture(t)
	for admin, wantLeft := range map[string]bool{registry.AdminMaintenance: true, registry.AdminDrain: false} {
		f.start(withService)
		f.awaitReady()
		f.awaitRecorded()
		_, err := registry.SetNodeOverride(f.ctx, f.root, "h1", registry.Override{Admin: admin}, time.Hour)
		f.ok(err)
		f.stop()
		if h := f.hostRecord("h1"); h.Left.IsZero() == wantLeft || h.Stopped.IsZero() != wantLeft {
			t.Errorf("%s: %+v", admin, h)
		}
	}
}

func TestHostWithAnInvalidNameIsNotRecorded(t *testing.T) {
	f := newFixture(t)
	f.configure("")
	settings, err := os.ReadFile(f.path("agent.yaml"))
	f.ok(err)
	for name, valid := range map[string]string{"web+01": "web-01", "db.example.": "db-example", "-x-": "x", "__": "host-1"} {
		f.write("agent.yaml", strings.Replace(string(settings), "node-name: h1", "node-name: "+name, 1))
		f.agent, err = f.open()
		f.ok(err)
		f.awaitReady()
		if status := f.status(); !strings.Contains(status, "not recorded") || !strings.Contains(status, "--node-name "+valid) {
			t.Errorf("%s:\n%s", name, status)
		}
		f.stop()
		if f.hostRecord(name).Process != "" || f.hasAddressKey() {
			t.Errorf("%s:\n%s", name, f.registry())
		}
	}
}

func TestHostRecordCanBeSwitchedOff(t *testing.T) {
	f := newFixture(t)
	f.start(withService + "host-record: false\n")
	f.awaitReady()
	f.stop()
	if f.hostRecord("h1").Process != "" || f.hasAddressKey() {
		t.Error(f.registry())
	}
}

func TestHostRecordListsOnlyTheAgentsOwnProblems(t *testing.T) {
	f := newFixture(t)
	const failing = "node-addr: 10.0.0.1\nservices: [{name: web, ports: {http: 80}, checks: [{ttl: 1h}]}]\n"
	f.start(failing)
	f.awaitProblem("services", "web")
	f.configure(failing + "drain: {delay: s3cret}\n")
	f.wantFailure("delay", "reload")
	f.await("the problem is recorded", func() bool { return len(f.hostRecord("h1").Problems) > 0 })
	if got := f.hostRecord("h1").Problems; len(got) != 1 || got[0].Part != reloadPart || strings.Contains(got[0].Text, "s3cret") {
		t.Errorf("got %+v", got)
	}
	f.configure(failing)
	f.done(f.command("reload"))
	f.await("the problem is cleared", func() bool { return len(f.hostRecord("h1").Problems) == 0 })
}

func TestDeniedHostRecordIsANoteAndIsRetriedAtAReload(t *testing.T) {
	f := newFixture(t)
	f.enableAuth()
	f.grant("guest", authpb.Permission_READWRITE, "/muster/v1/")
	f.start(withService + "user: guest\npassword-file: $DIR/guest.pw\n")
	f.await("the status names the grant", func() bool {
		return strings.Contains(f.status(), "'muster ctl role grant-permission ROLE readwrite /muster/hosts/h1'")
	})
	f.awaitReady()
	if f.problems(hostPartName) != "" || !f.hasAddressKey() {
		t.Errorf("status:\n%s\nregistry:\n%s", f.status(), f.registry())
	}
	f.grant("guest", authpb.Permission_READWRITE, hostrecord.HostKey("h1"))
	f.done(f.command("reload"))
	f.awaitRecorded()
}

func TestRenamedHostMarksItsFormerNameAsLeft(t *testing.T) {
	f := newFixture(t)
	f.start(withService)
	f.awaitRecorded()
	f.stop()
	settings, err := os.ReadFile(f.path("agent.yaml"))
	f.ok(err)
	f.write("agent.yaml", strings.Replace(string(settings), "node-name: h1", "node-name: h2", 1))
	f.agent, err = f.open()
	f.ok(err)
	f.awaitRecorded()
	if f.hostRecord("h1").Left.IsZero() || strings.Contains(f.registry(), hostrecord.AddressKey("h1")) {
		t.Error(f.registry())
	}
}

func TestHostRecordDelaysAShutdownInAnOutageOnlyBriefly(t *testing.T) {
	f := newFixture(t)
	f.start(withService)
	f.awaitRecorded()
	f.stopMember()
	began := time.Now()
	f.stop()
	if time.Since(began) > stoppedTimeout+time.Second {
		t.Errorf("the shutdown took %v", time.Since(began))
	}
}
