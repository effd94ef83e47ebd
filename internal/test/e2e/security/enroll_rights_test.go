package e2e

import (
	"strings"
	"testing"
)

func TestANamedTokenChangesTheRightsOfAHost(t *testing.T) {
	t.Parallel()
	c := startManaged(t, 1)
	c.Ctl(t, "role", "add", "app")
	// The lease outlasts the test, so only a deregistration can remove db.
	h := newEnrolledHost(t, "node-addr: 10.0.0.7\nenroll-file: token\nlease-ttl: 10m\nservices: [{name: web, ports: {http: 80}}, {name: db, ports: {sql: 81}}]\n")
	token := func(args ...string) string { return c.Token(t, append(args, "--for=agent", "--name=h1")...) }
	awaitRights := func(want string) {
		t.Helper()
		c.awaitOutput(t, func(out string) bool { return strings.Contains(out, ", "+want+", ") }, "identity", "list", "--kind=agent")
	}
	reload := func(token string) {
		h.write(t, "token", token)
		h.control(t, "reload")
	}
	const db = "db.svc.muster.internal"

	older := token("--services=other")
	h.write(t, "token", token("--services=web,db"))
	h.run(t, nil)
	awaitAddresses(t, h.dns, db, "10.0.0.7")
	key := string(read(t, h.path("agent/identity/client.key")))
	reload(older)
	h.Await(t, waitTimeout, "has enrolled with a newer token")

	reload(token("--role=app"))
	awaitRights("roles=app services=db,web")
	reload(token("--services=web"))
	awaitRights("roles=app services=web")
	h.awaitStatus(t, "agent:h1; services: web;")
	h.stop(t)
	h.run(t, nil)
	h.awaitStatus(t, "--name h1 --services web,db")
	awaitAddresses(t, h.dns, db)
	awaitAddresses(t, h.dns, webName, "10.0.0.7")
	h.control(t, "drain", "--wait")
	h.control(t, "drain", "--cancel")

	reload(string(read(t, c.AdvisedToken(t, h.control(t, "status")))))
	awaitRights("roles=app services=db,web")
	awaitAddresses(t, h.dns, db, "10.0.0.7")

	h.stop(t)
	h.write(t, "token", token("--services=web,db", "--no-roles"))
	h.run(t, nil)
	awaitRights("services=db,web")
	awaitAddresses(t, h.dns, db, "10.0.0.7")
	if string(read(t, h.path("agent/identity/client.key"))) != key {
		t.Error("the key has changed")
	}

	c.Ctl(t, "node", "revoke", "h1")
	reload(c.TryCtl(t, "token", "create", "--for=agent", "--name=h1").says(t, 0, "keeps the services of agent:h1").stdout)
	awaitRights("services=db,web")
}

func TestANamedTokenChangesTheRolesOfAClient(t *testing.T) {
	t.Parallel()
	c := startManaged(t, 1)
	c.Ctl(t, "role", "add", "app")
	token := func(args ...string) string { return c.TokenFile(t, append(args, "--for=client", "--name=ann")...) }
	redeem := func(file string) result { return c.TryCtl(t, "enroll", "--profile=ann", "--enroll-file", file) }

	c.TryCtl(t, "token", "create", "--for=client", "--name=ann").says(t, 128, "needs --role")
	first := token("--role=root")
	redeem(first).says(t, 0, "Enrolled as")
	unused := token()
	redeem(token("--role=app")).says(t, 0, "Enrolled as")
	redeem(first).says(t, 0, "no token was used")
	redeem(unused).says(t, 1, "client:ann keeps its roles")
	c.TryCtl(t, "--profile=ann", "token", "list").says(t, 1, "root role")

	c.Ctl(t, "identity", "revoke", "client:ann")
	c.TryCtl(t, "token", "create", "--for=client", "--name=ann").says(t, 0, "keeps the roles of client:ann", "Roles: app")
	c.TryCtl(t, "--profile=none", "--endpoints", c.Members[0].URL(c.Members[0].Client), "--command-timeout=2s", "get", "k").says(t, 1, "muster ctl enroll")
}
