package e2e

import (
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/testutil/program"
)

// A confinedHost is an agent of a managed cluster. Its lease outlasts any test.
type confinedHost struct {
	*agentHost
	node string
}

func newConfinedHost(t *testing.T, node, services string) *confinedHost {
	t.Helper()
	h := &confinedHost{newAgentHost(t, t.TempDir(), ""), node}
	h.configure(t, services)
	return h
}

func (h *confinedHost) configure(t *testing.T, services string) {
	t.Helper()
	config := fmt.Sprintf("node: {name: %s, addr: 127.0.0.1}\nlease: {ttl: 1h}\ndrain: {delay: 0s}\nservices: [%s]\n", h.node, services)
	if err := os.WriteFile(filepath.Join(h.dir, "agent.yaml"), []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
}

// launch starts the agent without waiting for it. The flags in args give it access to the cluster.
func (h *confinedHost) launch(t *testing.T, args ...string) {
	t.Helper()
	p := start(t, program.NewOutput(), h.dir, homeEnv(h.dir), muster, slices.Concat([]string{
		"agent", "--config=agent.yaml", "--data-dir=agent", "--log-level=debug",
		"--dns-listen", h.dns, "--http-listen", h.http, "--consul-listen", h.consul, "--etcd-listen", h.etcd,
	}, args)...)
	h.process = p
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("log of the agent %s:\n%s", h.node, tail(p.Log()))
		}
	})
}

// control runs a subcommand of `muster agent`.
func (h *confinedHost) control(t *testing.T, args ...string) result {
	t.Helper()
	return runProgram(t, homeEnv(h.dir), "", muster, slices.Concat([]string{"agent"}, args, []string{"--data-dir", filepath.Join(h.dir, "agent")})...)
}

func (h *confinedHost) mustControl(t *testing.T, args ...string) {
	t.Helper()
	if r := h.control(t, args...); r.code != 0 {
		t.Fatalf("agent %v: %s%s", args, r.stdout, r.stderr)
	}
}

func (h *confinedHost) awaitStatus(t *testing.T, texts ...string) {
	t.Helper()
	eventually(t, fmt.Sprintf("the status of %s has %q", h.node, texts), func() bool {
		status := h.control(t, "status").stdout
		return !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(status, text) })
	})
}

func (h *confinedHost) identity(t *testing.T) *tls.Config {
	t.Helper()
	return profileTLS(t, filepath.Join(h.dir, "agent", "identity"))
}

// A certUser calls a member with a client certificate.
type certUser struct{ *grpc.ClientConn }

func dialWithCert(t *testing.T, m *Member, cfg *tls.Config) certUser {
	t.Helper()
	conn := must[*grpc.ClientConn](t)(grpc.NewClient("passthrough:///"+m.Client, grpc.WithTransportCredentials(credentials.NewTLS(cfg))))
	t.Cleanup(func() { conn.Close() })
	return certUser{conn}
}

// get returns a key, or nil if it does not exist.
func (u certUser) get(t *testing.T, key string) *mvccpb.KeyValue {
	t.Helper()
	r := must[*pb.RangeResponse](t)(pb.NewKVClient(u).Range(within(t, waitTimeout), &pb.RangeRequest{Key: []byte(key)}))
	if len(r.Kvs) == 0 {
		return nil
	}
	return r.Kvs[0]
}

func (u certUser) await(t *testing.T, key string) (kv *mvccpb.KeyValue) {
	t.Helper()
	eventually(t, key+" exists", func() bool { kv = u.get(t, key); return kv != nil })
	return kv
}

// hostRecord waits for a host's record, and returns it.
func (u certUser) hostRecord(t *testing.T, node string) hostrecord.Host {
	t.Helper()
	return must[hostrecord.Host](t)(hostrecord.Decode[hostrecord.Host](u.await(t, hostrecord.HostKey(node)).Value))
}

// grantAll creates the role "all", which may read and write every key.
func grantAll(t *testing.T, c *managedCluster) {
	t.Helper()
	c.Ctl(t, "role", "add", "all")
	c.Ctl(t, "role", "grant-permission", "all", "readwrite", "", "--prefix")
}

func TestExistingHostEnrollsWithoutAGapAndDrainsItself(t *testing.T) {
	t.Parallel()
	c := startManaged(t, 1)
	m := c.Members[0]
	admin := dialWithCert(t, m, profileTLS(t, c.Profile("default")))
	grantAll(t, c)
	c.Ctl(t, "user", "add", "old:secret")
	c.Ctl(t, "user", "grant-role", "old", "all")
	const web, db, override = "/muster/v1/inst/default/web/h1-web", "/muster/v1/inst/default/db/h1-db", "/muster/v1/ovr-node/h1"
	h := newConfinedHost(t, "h1", "{name: web, ports: {main: 80}}")
	password := filepath.Join(h.dir, "password")
	if err := os.WriteFile(password, []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	h.launch(t, "--endpoints", m.URL(m.Client), "--cacert", filepath.Join(c.Profile("default"), "ca.crt"), "--user=old", "--password-file", password)
	before, process := admin.await(t, web), admin.hostRecord(t, "h1").Process
	c.Ctl(t, "node", "drain", "h1")
	h.stop(t)

	h.launch(t, "--enroll-file", c.TokenFile(t, "--for=agent", "--services=web,db"))
	eventually(t, "the enrolled agent has written its records", func() bool {
		return admin.hostRecord(t, "h1").Process != process && admin.get(t, web).GetModRevision() != before.ModRevision
	})
	if after := admin.get(t, web); after.GetCreateRevision() != before.CreateRevision || after.GetLease() != before.Lease {
		t.Fatalf("the instance was %v, and is now %v", before, after)
	}
	if r := h.control(t, "maintenance", "off"); r.code == 0 || !strings.Contains(r.stderr, "muster ctl node resume h1") || admin.get(t, override) == nil {
		t.Fatalf("ending the operator's drain: %+v", r)
	}
	c.Ctl(t, "node", "resume", "h1")
	awaitAddresses(t, h.dns, "h1-web.web.default.svc.muster.internal", "127.0.0.1")

	for _, action := range []string{"on", "on", "off", "on"} {
		h.mustControl(t, "maintenance", action)
		if (admin.get(t, override) != nil) != (action == "on") {
			t.Fatalf("maintenance %s had no effect", action)
		}
	}
	c.Ctl(t, "node", "resume", "h1")

	// The old lease is refused once it is empty. It must neither block a service nor delay a drain.
	// A single reload might add db to that lease before it removes web.
	h.configure(t, "")
	h.mustControl(t, "reload")
	eventually(t, "web is deregistered", func() bool { return admin.get(t, web) == nil })
	h.configure(t, "{name: db, ports: {main: 5432}}")
	h.mustControl(t, "reload")
	if lease := admin.await(t, db).Lease; lease == before.Lease || admin.get(t, web) != nil {
		t.Fatalf("db has the lease %x, and web is %v", lease, admin.get(t, web))
	}
	h.mustControl(t, "drain", "--wait")
	awaitAddresses(t, h.dns, "db.svc.muster.internal")
}
