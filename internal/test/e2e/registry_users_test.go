package e2e

import (
	"strings"
	"testing"
)

// usersOn starts a member with what ctl is told as root, users being on afterwards.
func usersOn(t *testing.T, m *Member, commands ...string) {
	t.Helper()
	for _, c := range append([]string{"user add root:p", "role add root", "user grant-role root root", "auth enable"}, commands...) {
		rootDoes(t, m, c)
	}
}

func rootDoes(t *testing.T, m *Member, command string) {
	t.Helper()
	args := append([]string{"ctl", "--endpoints=" + m.Client}, strings.Fields(command)...)
	if !strings.HasPrefix(command, "auth") && !strings.Contains(command, " root") {
		args = append(args, "--user=root:p")
	}
	if r := runProgram(t, nil, "", muster, args...); r.code != 0 {
		t.Fatalf("%s: %s", command, r.stderr)
	}
}

// as is the registry for who shows a name and a password.
func as(user string, m *Member) api { return api("http://" + user + ":p@" + m.Client) }

// ends fails if the stream tells anything more before it ends.
func (e *events) ends(t *testing.T, whose string) {
	t.Helper()
	for e.lines.Scan() {
		if line := e.lines.Text(); strings.HasPrefix(line, "data: ") && strings.Contains(line, "secret") {
			t.Errorf("%s was told %s", whose, line)
		}
	}
}

// Users and roles change while streams are open. Who may no longer read is told nothing of what comes after, and who still may goes on.
func TestAStreamOfTheRegistryEndsWithTheRightToReadIt(t *testing.T) {
	m := startCluster(t, 1, "--bcrypt-cost=4").Members[0]
	const one = `{"endpoints":[{"addr":"10.0.0.7","port":1}],"ttl":3600}`
	nameless := registryOf(m).follow(t, "/v1/services/web", "")
	nameless.want(t, "snapshot", `"instances":[]`)
	usersOn(t, m, "role add reader", "role grant-permission reader read /muster/v1/ --prefix",
		"user add ann:p", "user grant-role ann reader", "user add bob:p", "user grant-role bob reader", "user add eve:p", "user grant-role eve reader")
	root := as("root", m)
	root.register(t, "web/instances/secret-1", one)
	nameless.ends(t, "a stream from before users were on")

	streams := map[string]*events{}
	for _, user := range []string{"ann", "bob", "eve"} {
		streams[user] = as(user, m).follow(t, "/v1/watch?service=web", "")
		streams[user].want(t, "snapshot", `"id":"secret-1"`)
	}
	rootDoes(t, m, "user revoke-role bob reader")
	rootDoes(t, m, "user delete eve")
	root.register(t, "web/instances/secret-2", one)
	streams["ann"].want(t, "change", `"id":"secret-2"`)
	streams["bob"].ends(t, "bob, whose role is revoked,")
	streams["eve"].ends(t, "eve, who is deleted,")
}

// What is known of an instance comes from several keys, and each is for whom it is open.
func TestTheRegistryTellsWhatTheCallerCouldReadByKey(t *testing.T) {
	m := startCluster(t, 1, "--bcrypt-cost=4").Members[0]
	a := registryOf(m)
	lease := a.register(t, "web/instances/w1", `{"endpoints":[{"addr":"10.0.0.7","port":1}],"node":"h1","ttl":3600}`).Lease
	a.register(t, "web/instances/w2", `{"endpoints":[{"addr":"10.0.0.8","port":1}],"lease":"`+lease+`"}`)
	a.want(t, 204, "PUT", "/v1/services/web/instances/w2/health", `{"status":"critical","reason":"HEALTH-TEXT"}`)
	a.want(t, 200, "PUT", "/v1/nodes/h1/override", `{"state":"maintenance","by":"ann","reason":"OVERRIDE-TEXT"}`)
	usersOn(t, m, "role add narrow", "role grant-permission narrow readwrite /muster/v1/inst/default/web/ --prefix",
		"role add health", "role grant-permission health readwrite /muster/v1/health/default/web/ --prefix",
		"user add nar:p", "user grant-role nar narrow")
	nar := as("nar", m)
	closed := []string{"HEALTH-TEXT", "OVERRIDE-TEXT", "ann", "CRITICAL", "MAINTENANCE", `"override"`}
	for _, path := range []string{"/v1/services/web?status=any", "/v1/services/web?status=any&min_rev=1", "/v1/services/web/instances/w1", "/v1/services/web/instances/w2", "/v1/sd/prometheus?service=web"} {
		answer := nar.want(t, 200, "GET", path, "", "UNKNOWN")
		for _, text := range closed {
			if strings.Contains(answer, text) {
				t.Errorf("%s tells %s: %s", path, text, answer)
			}
		}
	}
	if got := nar.want(t, 200, "GET", "/v1/services/web?status=critical", ""); strings.Contains(got, "w2") {
		t.Errorf("a filter tells what the answer doesn't: %s", got)
	}
	for _, path := range []string{"/v1/services", "/v1/nodes", "/v1/sd/prometheus", "/v1/services/api"} {
		nar.want(t, 403, "GET", path, "", "permission denied")
	}
	s := nar.follow(t, "/v1/services/web?status=any", "1") // resumed from history
	s.want(t, "change", `"id":"w1"`, `"id":"w2","service":"web","namespace":"default","status":"UNKNOWN","serving":false,"endpoints"`)

	// With the rights to both keys of a registration he registers, renews and hears of its loss. He sees what else he may, as of now.
	rootDoes(t, m, "user grant-role nar health")
	nar.want(t, 200, "GET", "/v1/services/web?status=critical", "", "HEALTH-TEXT")
	own := nar.register(t, "web/instances/w3", `{"endpoints":[{"addr":"10.0.0.9","port":1}],"ttl":3600}`).Lease
	nar.want(t, 200, "POST", "/v1/leases/"+own+"/renew", "")
	as("root", m).want(t, 204, "DELETE", "/v1/services/web/instances/w3", "")
	nar.want(t, 404, "POST", "/v1/leases/"+own+"/renew", "", "register again")
	as("root", m).want(t, 200, "GET", "/v1/services/web/instances/w1", "", "node h1: OVERRIDE-TEXT", "MAINTENANCE")
}
