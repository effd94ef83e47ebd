package services

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// registryAs returns the registry API with the user's basic-auth credentials.
func registryAs(user string, m *harness.Member) harness.RegistryAPI {
	return harness.RegistryAPI("http://" + user + ":p@" + m.Client)
}

// requireEnd fails the test if the stream delivers another event before it ends.
func (e *events) requireEnd(t *testing.T, whose string) {
	t.Helper()
	for e.lines.Scan() {
		if line := e.lines.Text(); strings.HasPrefix(line, "data: ") && strings.Contains(line, "secret") {
			t.Errorf("%s received %s", whose, line)
		}
	}
}

// Users and roles change while streams are open. A user who loses read permission receives no later
// events, and other users' streams continue.
func TestRegistryStreamEndsWhenPermissionIsRevoked(t *testing.T) {
	slot.Parallel(t)
	m := harness.StartCluster(t, 1, "--bcrypt-cost=4").Members[0]
	const one = `{"endpoints":[{"addr":"10.0.0.7","port":1}],"ttl":3600}`
	nameless := followEvents(t, harness.RegistryOf(m), "/v1/services/web", "")
	nameless.want(t, "snapshot", `"instances":[]`)
	harness.EnableAuth(t, m, "role add reader", "role grant-permission reader read /muster/v1/ --prefix",
		"user add ann:p", "user grant-role ann reader", "user add bob:p", "user grant-role bob reader", "user add eve:p", "user grant-role eve reader")
	root := registryAs("root", m)
	root.Register(t, "web/instances/secret-1", one)
	nameless.requireEnd(t, "a stream opened before authentication was enabled")

	streams := map[string]*events{}
	for _, user := range []string{"ann", "bob", "eve"} {
		streams[user] = followEvents(t, registryAs(user, m), "/v1/watch?service=web", "")
		streams[user].want(t, "snapshot", `"id":"secret-1"`)
	}
	harness.CtlAsRoot(t, m, "user revoke-role bob reader")
	harness.CtlAsRoot(t, m, "user delete eve")
	root.Register(t, "web/instances/secret-2", one)
	streams["ann"].want(t, "change", `"id":"secret-2"`)
	streams["bob"].requireEnd(t, "bob, whose role is revoked,")
	streams["eve"].requireEnd(t, "eve, who is deleted,")
}

// An instance's fields come from several keys. Each field is visible only to users who can read its
// key.
func TestRegistryFieldsFollowKeyPermissions(t *testing.T) {
	slot.Parallel(t)
	m := harness.StartCluster(t, 1, "--bcrypt-cost=4").Members[0]
	a := harness.RegistryOf(m)
	lease := a.Register(t, "web/instances/w1",
		`{"endpoints":[{"addr":"10.0.0.7","port":1}],"node":"h1","ttl":3600}`).Lease
	a.Register(t, "web/instances/w2", `{"endpoints":[{"addr":"10.0.0.8","port":1}],"lease":"`+lease+`"}`)
	a.Want(t, 204, "PUT", "/v1/services/web/instances/w2/health", `{"status":"critical","reason":"HEALTH-TEXT"}`)
	a.Want(t, 200, "PUT", "/v1/nodes/h1/override", `{"state":"maintenance","by":"ann","reason":"OVERRIDE-TEXT"}`)
	harness.EnableAuth(t, m, "role add narrow",
		"role grant-permission narrow readwrite /muster/v1/inst/default/web/ --prefix",
		"role add health", "role grant-permission health readwrite /muster/v1/health/default/web/ --prefix",
		"user add nar:p", "user grant-role nar narrow")
	nar := registryAs("nar", m)
	closed := []string{"HEALTH-TEXT", "OVERRIDE-TEXT", "ann", "CRITICAL", "MAINTENANCE", `"override"`}
	for _, path := range []string{"/v1/services/web?status=any", "/v1/services/web?status=any&min_rev=1", "/v1/services/web/instances/w1", "/v1/services/web/instances/w2", "/v1/sd/prometheus?service=web"} {
		answer := nar.Want(t, 200, "GET", path, "", "UNKNOWN")
		for _, text := range closed {
			if strings.Contains(answer, text) {
				t.Errorf("%s reveals %s: %s", path, text, answer)
			}
		}
	}
	if got := nar.Want(t, 200, "GET", "/v1/services/web?status=critical", ""); strings.Contains(got, "w2") {
		t.Errorf("a filter reveals a hidden field: %s", got)
	}
	for _, path := range []string{"/v1/services", "/v1/nodes", "/v1/sd/prometheus", "/v1/services/api"} {
		nar.Want(t, 403, "GET", path, "", "permission denied")
	}
	// the stream resumes from an earlier revision
	s := followEvents(t, nar, "/v1/services/web?status=any", "1")
	s.want(t, "change", `"id":"w1"`, `"id":"w2","service":"web","namespace":"default","status":"UNKNOWN","serving":false,"endpoints"`)

	// With access to both the instance key and the health key, the user can register an instance,
	// renew its lease and learn that the instance was removed. The visibility of other fields
	// depends on the user's current permissions.
	harness.CtlAsRoot(t, m, "user grant-role nar health")
	nar.Want(t, 200, "GET", "/v1/services/web?status=critical", "", "HEALTH-TEXT")
	own := nar.Register(t, "web/instances/w3", `{"endpoints":[{"addr":"10.0.0.9","port":1}],"ttl":3600}`).Lease
	nar.Want(t, 200, "POST", "/v1/leases/"+own+"/renew", "")
	registryAs("root", m).Want(t, 204, "DELETE", "/v1/services/web/instances/w3", "")
	nar.Want(t, 404, "POST", "/v1/leases/"+own+"/renew", "", "register again")
	registryAs("root", m).Want(t, 200, "GET", "/v1/services/web/instances/w1", "",
		"node h1: OVERRIDE-TEXT", "MAINTENANCE")
}
