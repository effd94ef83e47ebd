package security

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestANamedTokenChangesTheRightsOfAHost(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	c.Ctl(t, "role", "add", "app")
	// The lease outlasts the test, so only a deregistration can remove db.
	h := harness.NewEnrolledHost(t,
		"node-addr: 10.0.0.7\nenroll-file: token\nlease-ttl: 10m\nservices: [{name: web, ports: {http: 80}}, {name: "+
			"db, ports: {sql: 81}}]\n")
	token := func(args ...string) string { return c.Token(t, append(args, "--for=agent", "--name=h1")...) }
	awaitRights := func(want string) {
		t.Helper()
		c.AwaitOutput(t, func(out string) bool { return strings.Contains(out, ", "+want+", ") },
			"identity", "list", "--kind=agent")
	}
	reload := func(token string) {
		h.Write(t, "token", token)
		h.Control(t, "reload")
	}
	const db = "db.svc.muster.internal"

	older := token("--services=other")
	h.Write(t, "token", token("--services=web,db"))
	h.Run(t, nil)
	harness.AwaitAddresses(t, h.DNS, db, "10.0.0.7")
	key := string(harness.Read(t, h.Path("agent/identity/client.key")))
	reload(older)
	h.Await(t, harness.WaitTimeout, "has enrolled with a newer token")

	reload(token("--role=app"))
	awaitRights("roles=app services=db,web")
	reload(token("--services=web"))
	awaitRights("roles=app services=web")
	h.AwaitStatus(t, "agent:h1; services: web;")
	h.Stop(t)
	h.Run(t, nil)
	h.AwaitStatus(t, "--name h1 --services web,db")
	harness.AwaitAddresses(t, h.DNS, db)
	harness.AwaitAddresses(t, h.DNS, harness.WebName, "10.0.0.7")
	h.Control(t, "drain", "--wait")
	h.Control(t, "drain", "--cancel")

	reload(string(harness.Read(t, c.AdvisedToken(t, h.Control(t, "status")))))
	awaitRights("roles=app services=db,web")
	harness.AwaitAddresses(t, h.DNS, db, "10.0.0.7")

	h.Stop(t)
	h.Write(t, "token", token("--services=web,db", "--no-roles"))
	h.Run(t, nil)
	awaitRights("services=db,web")
	harness.AwaitAddresses(t, h.DNS, db, "10.0.0.7")
	if string(harness.Read(t, h.Path("agent/identity/client.key"))) != key {
		t.Error("the key has changed")
	}

	c.Ctl(t, "node", "revoke", "h1")
	reload(c.TryCtl(t, "token", "create", "--for=agent", "--name=h1").Says(t, 0,
		"keeps the services of agent:h1").Stdout)
	awaitRights("services=db,web")
}

func TestANamedTokenChangesTheRolesOfAClient(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	c.Ctl(t, "role", "add", "app")
	token := func(args ...string) string { return c.TokenFile(t, append(args, "--for=client", "--name=ann")...) }
	redeem := func(file string) harness.Result { return c.TryCtl(t, "enroll", "--profile=ann", "--enroll-file", file) }

	c.TryCtl(t, "token", "create", "--for=client", "--name=ann").Says(t, 128, "needs --role")
	first := token("--role=root")
	redeem(first).Says(t, 0, "Enrolled as")
	unused := token()
	redeem(token("--role=app")).Says(t, 0, "Enrolled as")
	redeem(first).Says(t, 0, "no token was used")
	redeem(unused).Says(t, 1, "client:ann keeps its roles")
	c.TryCtl(t, "--profile=ann", "token", "list").Says(t, 1, "root role")

	c.Ctl(t, "identity", "revoke", "client:ann")
	c.TryCtl(t, "token", "create", "--for=client", "--name=ann").Says(t, 0,
		"keeps the roles of client:ann", "Roles: app")
	c.TryCtl(t, "--profile=none", "--endpoints", c.Members[0].URL(c.Members[0].Client), "--command-timeout=2s", "get",
		"k").Says(t, 1, "muster ctl enroll")
}
