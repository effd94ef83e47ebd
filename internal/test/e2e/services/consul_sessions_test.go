package services

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// The agent is enrolled and follows only what is used, and its callers have no grant for sessions.
func TestConsulSessionsBelongToTheirUsers(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	for _, command := range []string{
		"role add app", "role grant-permission app readwrite app/ --prefix", "role grant-permission app readwrite /muster/v1/ --prefix",
		"user add ann:secret", "user grant-role ann app", "user add bob:secret", "user grant-role bob app", "user add eve:secret",
	} {
		c.Ctl(t, strings.Fields(command)...)
	}
	h := harness.NewEnrolledHost(t, "node: {name: web-1, addr: 10.0.0.7}\nfollow: used\n")
	h.Run(t, nil, "--enroll-file", c.TokenFile(t, "--for=agent", "--services=web"))
	expect := func(user, method, path, body string, status int, want string) string {
		t.Helper()
		code, got := harness.RequestAs(t, user+":secret", method, h.Consul+"/v1/"+path, body)
		if code != status || !strings.Contains(got, want) {
			t.Fatalf("%s: %s %s: got %d %s, want %d %s", user, method, path, code, got, status, want)
		}
		return got
	}
	create := func(user, body string) string {
		t.Helper()
		var created struct{ ID string }
		harness.Eventually(t, "the session is created", func() bool {
			code, got := harness.RequestAs(t, user+":secret", "PUT", h.Consul+"/v1/session/create", body)
			if code != http.StatusOK && !strings.Contains(got, "Missing check") {
				t.Fatalf("%s: %d %s", user, code, got)
			}
			return json.Unmarshal([]byte(got), &created) == nil
		})
		return created.ID
	}
	ann, bob := create("ann", `{"TTL": "1h", "LockDelay": "1ms"}`), create("bob", "")
	expect("eve", "PUT", "session/create", "", 403, "Permission denied")
	expect("ann", "PUT", "kv/app/lock?acquire="+ann, "", 200, "true")
	expect("bob", "PUT", "session/destroy/"+ann, "", 403, "Permission denied")
	expect("bob", "PUT", "session/renew/"+ann, "", 403, "Permission denied")
	if list := expect("bob", "GET", "session/list", "", 200, bob); strings.Contains(list, ann) {
		t.Errorf("bob sees ann's session: %s", list)
	}

	// An agent without services leaves the registry when it stops.
	h.Stop(t)
	h.Run(t, nil)
	expect("ann", "PUT", "session/renew/"+ann, "", 200, ann)
	expect("bob", "PUT", "kv/app/lock?acquire="+bob, "", 200, "false")
	expect("ann", "PUT", "session/destroy/"+ann, "", 200, "true")
	harness.Eventually(t, "bob has the lock", func() bool {
		return expect("bob", "PUT", "kv/app/lock?acquire="+bob, "", 200, "") == "true"
	})

	expect("ann", "PUT", "agent/service/register", `{"Name": "web", "Port": 80, "Check": {"TTL": "1h", "Status": "passing"}}`, 200, "")
	ann = create("ann", `{"Checks": ["service:web"], "Behavior": "delete"}`)
	expect("ann", "PUT", "kv/app/web?acquire="+ann, "", 200, "true")
	h.Stop(t)
	h.Run(t, nil)
	create("ann", `{"Checks": ["service:web"]}`)
	expect("bob", "GET", "kv/app/web", "", 200, ann)
	expect("ann", "PUT", "agent/check/fail/service:web", "", 200, "")
	harness.Eventually(t, "the failed check deletes the key", func() bool {
		code, _ := harness.RequestAs(t, "bob:secret", "GET", h.Consul+"/v1/kv/app/web", "")
		return code == http.StatusNotFound
	})
	expect("ann", "GET", "session/info/"+ann, "", 200, "[]")
	expect("bob", "GET", "kv/app/lock", "", 200, bob)
}
