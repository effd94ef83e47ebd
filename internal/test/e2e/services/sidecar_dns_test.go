package services

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// awaitRegistration returns the time at which the watch reports the instance.
func awaitRegistration(t *testing.T, ch clientv3.WatchChan) time.Time {
	t.Helper()
	for {
		select {
		case r := <-ch:
			for _, e := range r.Events {
				if e.IsCreate() {
					return time.Now()
				}
			}
		case <-harness.Within(t, harness.WaitTimeout).Done():
			t.Fatal("no instance is registered")
		}
	}
}

func TestDNSAddsSidecarPromptlyAndRemovesItAfterKill(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 3)
	cl := harness.Connect(t, c.Endpoints()...)
	server := c.Members[0].DNS
	harness.AwaitAnswer(t, server, harness.WebName, 0) // wait for the DNS index to load
	var visible, whole, gone []time.Duration
	for i := range 5 {
		name := fmt.Sprintf("web%d", i)
		fqdn := name + ".default.svc.muster.internal."
		watch := cl.Watch(harness.WatchContext(t), "/muster/v1/inst/default/"+name+"/", clientv3.WithPrefix(),
			clientv3.WithCreatedNotify())
		<-watch
		began := time.Now()
		p := harness.StartSidecar(t, c, name, "--port=http=8080")
		put := awaitRegistration(t, watch)
		answered := harness.AwaitAnswer(t, server, fqdn, 1)
		visible, whole = append(visible, max(0, answered.Sub(put))), append(whole, answered.Sub(began))
		if i > 1 {
			continue // measure the effect of a kill only in the first two rounds
		}
		killed := time.Now()
		p.Kill()
		took := harness.AwaitAnswer(t, server, fqdn, 0).Sub(killed)
		gone = append(gone, took)
		if took > harness.SidecarTTL+time.Second {
			t.Errorf("DNS still returned %s %v after the sidecar was killed (TTL %v)", name, took, harness.SidecarTTL)
		}
	}
	logDurations(t, "from the registration (seen by a watch) to the DNS answer", visible)
	logDurations(t, "from the start of the sidecar to the DNS answer", whole)
	logDurations(t, "from kill -9 of the sidecar to no answer", gone)
	// Use the median, because scheduling can delay a single sample.
	if m := harness.Median(visible); m > 50*time.Millisecond {
		t.Errorf("DNS needs %v to know a registration, want at most 50 ms", m)
	}
}

func TestDigGetsTheServiceWithItsAddress(t *testing.T) {
	slot.Parallel(t)
	dig := prereq.Program(t, "dig")
	c := harness.StartCluster(t, 1)
	m := c.Members[0]
	elsewhere := harness.FreePort(t)
	harness.Start(t, program.NewOutput(), t.TempDir(), nil, harness.Muster, "dns",
		"--endpoints="+m.Client, "--listen="+elsewhere)
	backend := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer backend.Close()
	_, port, err := net.SplitHostPort(backend.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	p := harness.StartSidecar(t, c, "web", "--port=http="+port, "--tag=v2", "--check=http:/healthz",
		"--check-interval=200ms", "--", "sleep", "1000")
	harness.AwaitAnswer(t, m.DNS, harness.WebName, 1)
	harness.AwaitAnswer(t, elsewhere, harness.WebName, 1)
	for _, server := range []string{m.DNS, elsewhere} {
		_, dnsPort, err := net.SplitHostPort(server)
		if err != nil {
			t.Fatal(err)
		}
		digs := func(args ...string) string {
			t.Helper()
			r := harness.RunProgram(t, nil, "", dig,
				append([]string{"@127.0.0.1", "-p", dnsPort, "+time=2", "+tries=1"}, args...)...)
			if r.Code != 0 {
				t.Fatalf("dig %v exits with %d:\n%s%s", args, r.Code, r.Stdout, r.Stderr)
			}
			return r.Stdout
		}
		for _, question := range [][]string{
			{"web.default.svc.muster.internal", "SRV"},
			{"web.svc.muster.internal", "SRV"},
			{"_http._tcp.web.default.svc.muster.internal", "SRV"},
			{"+tcp", "web.default.svc.muster.internal", "SRV"},
		} {
			out := digs(question...)
			for _, want := range []string{
				`status: NOERROR`, `flags: qr aa`,
				`SRV\s+10 100 ` + port + ` web-1\.web\.default\.svc\.muster\.internal\.`,
				`web-1\.web\.default\.svc\.muster\.internal\.\s+1\s+IN\s+A\s+127\.0\.0\.1`, // the sidecar's TTL
			} {
				if !regexp.MustCompile(want).MatchString(out) {
					t.Errorf("dig %v at %s: no %s in\n%s", question, server, want, out)
				}
			}
		}
		if out := digs("+short", "web.default.svc.muster.internal", "A"); out != "127.0.0.1\n" {
			t.Errorf("A at %s: %q", server, out)
		}
		for name, want := range map[string]string{
			"nobody.default.svc.muster.internal": "NXDOMAIN", "svc.muster.internal": "NOERROR", "example.org": "REFUSED",
		} {
			if out := digs(name, "A"); !strings.Contains(out, "status: "+want) {
				t.Errorf("%s at %s isn't %s:\n%s", name, server, want, out)
			}
		}
	}
	// On SIGTERM the sidecar removes the instance from DNS, stops the command, and then deletes the
	// instance's key.
	p.Signal(t, syscall.SIGTERM)
	p.Wait(t, harness.WaitTimeout)
	for _, server := range []string{m.DNS, elsewhere} {
		harness.AwaitAnswer(t, server, harness.WebName, 0)
	}
	cl := harness.Connect(t, m.Client)
	for _, kv := range harness.Get(t, cl, "/muster/v1/", clientv3.WithPrefix()).Kvs {
		// The cluster remembers the service's check for the next instance.
		if string(kv.Key) != "/muster/v1/passed/default/web" {
			t.Errorf("left behind after a graceful shutdown: %v", kv)
		}
	}
	l := harness.Must[*clientv3.LeaseLeasesResponse](t)(cl.Leases(harness.Within(t, harness.WaitTimeout)))
	if len(l.Leases) > 0 {
		t.Errorf("leases left behind: %v", l.Leases)
	}
	harness.RequireNoTrace(t, "the sidecar", p.Log())
}

func TestSidecarReregistersAfterOutage(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 1)
	m := c.Members[0]
	separate := harness.FreePort(t)
	harness.Start(t, program.NewOutput(), t.TempDir(), nil, harness.Muster, "dns",
		"--endpoints="+m.Client, "--listen="+separate)
	p := harness.StartSidecar(t, c, "web", "--port=http=8080")
	harness.AwaitAnswer(t, m.DNS, harness.WebName, 1)
	harness.AwaitAnswer(t, separate, harness.WebName, 1)

	// Keep the cluster down for longer than the lease's TTL.
	m.Kill()
	away := time.NewTimer(harness.SidecarTTL + time.Second)
	if records, code := harness.QuerySRV(separate, harness.WebName); records != 1 || code != dns.RcodeSuccess {
		t.Error("a DNS server that is disconnected from the store must answer from its cache")
	}
	<-away.C
	m.Start(t)
	harness.AwaitAnswer(t, m.DNS, harness.WebName, 1)

	// Use another client to remove the sidecar's key and lease.
	cl := harness.Connect(t, m.Client)
	for _, l := range harness.Must[*clientv3.LeaseLeasesResponse](t)(
		cl.Leases(harness.Within(t, harness.WaitTimeout))).Leases {
		harness.Must[*clientv3.LeaseRevokeResponse](t)(cl.Revoke(harness.Within(t, harness.WaitTimeout), l.ID))
	}
	began := time.Now()
	harness.AwaitAnswer(t, m.DNS, harness.WebName, 1)
	harness.AwaitAnswer(t, separate, harness.WebName, 1)
	t.Logf("registered again %v after the lease was revoked", time.Since(began))

	// Suspend the sidecar until its lease expires.
	p.Signal(t, syscall.SIGSTOP)
	harness.AwaitAnswer(t, m.DNS, harness.WebName, 0)
	p.Signal(t, syscall.SIGCONT)
	harness.AwaitAnswer(t, m.DNS, harness.WebName, 1)
	harness.RequireNoTrace(t, "the sidecar", p.Log())
}

// logDurations logs measured durations.
func logDurations(t *testing.T, what string, d []time.Duration) {
	t.Helper()
	t.Logf("%s: median %v, longest %v",
		what, harness.Median(d).Round(100*time.Microsecond), slices.Max(d).Round(100*time.Microsecond))
}
