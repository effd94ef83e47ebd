package agent

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// grantAll creates the role "all", which may read and write every key.
func grantAll(t *testing.T, c *harness.ManagedCluster) {
	t.Helper()
	c.Ctl(t, "role", "add", "all")
	c.Ctl(t, "role", "grant-permission", "all", "readwrite", "", "--prefix")
}

func TestExistingHostEnrollsWithoutAGapAndDrainsItself(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	m := c.Members[0]
	admin := harness.DialWithCert(t, m, harness.ProfileTLS(t, c.Profile("default")))
	grantAll(t, c)
	c.Ctl(t, "user", "add", "old:secret")
	c.Ctl(t, "user", "grant-role", "old", "all")
	const web, db, override = "/muster/v1/inst/default/web/h1-web", "/muster/v1/inst/default/db/h1-db", "/muster/v1/ovr-node/h1"
	h := harness.NewConfinedHost(t, "h1", "{name: web, ports: {main: 80}}")
	password := filepath.Join(h.Dir, "password")
	if err := os.WriteFile(password, []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	h.Launch(t, "--endpoints", m.URL(m.Client), "--cacert", filepath.Join(c.Profile("default"), "ca.crt"),
		"--user=old", "--password-file", password)
	before, process := admin.Await(t, web), admin.HostRecord(t, "h1").Process
	c.Ctl(t, "node", "drain", "h1")
	h.Stop(t)

	h.Launch(t, "--enroll-file", c.TokenFile(t, "--for=agent", "--services=web,db"))
	harness.Eventually(t, "the enrolled agent has written its records", func() bool {
		return admin.HostRecord(t, "h1").Process != process && admin.Get(t, web).GetModRevision() != before.ModRevision
	})
	after := admin.Get(t, web)
	if after.GetCreateRevision() != before.CreateRevision || after.GetLease() != before.Lease {
		t.Fatalf("the instance was %v, and is now %v", before, after)
	}
	r := h.Control(t, "maintenance", "off")
	if r.Code == 0 || !strings.Contains(r.Stderr, "muster ctl node resume h1") || admin.Get(t, override) == nil {
		t.Fatalf("ending the operator's drain: %+v", r)
	}
	c.Ctl(t, "node", "resume", "h1")
	harness.AwaitAddresses(t, h.DNS, "h1-web.web.default.svc.muster.internal", "127.0.0.1")

	for _, action := range []string{"on", "on", "off", "on"} {
		h.MustControl(t, "maintenance", action)
		if (admin.Get(t, override) != nil) != (action == "on") {
			t.Fatalf("maintenance %s had no effect", action)
		}
	}
	c.Ctl(t, "node", "resume", "h1")

	// The old lease is refused once it is empty. It must neither block a service nor delay a drain.
	// A single reload might add db to that lease before it removes web.
	h.Configure(t, "")
	h.MustControl(t, "reload")
	harness.Eventually(t, "web is deregistered", func() bool { return admin.Get(t, web) == nil })
	h.Configure(t, "{name: db, ports: {main: 5432}}")
	h.MustControl(t, "reload")
	if lease := admin.Await(t, db).Lease; lease == before.Lease || admin.Get(t, web) != nil {
		t.Fatalf("db has the lease %x, and web is %v", lease, admin.Get(t, web))
	}
	h.MustControl(t, "drain", "--wait")
	harness.AwaitAddresses(t, h.DNS, "db.svc.muster.internal")
}
