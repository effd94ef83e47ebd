package ctl

import (
	"encoding/json"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
)

func TestDoctorAndExplainWorkWithUsersAndWithoutAQuorum(t *testing.T) {
	// This test is serial, because the member must answer within a second.
	c := cluster.Start(t, 2, append([]string{"--bcrypt-cost", "4"}, cluster.FastElections...)...)
	endpoint := c.Members[0].URL(c.Members[0].Client)
	run := func(args string) (int, string) {
		out := newScreen()
		return execute(t.Context(), append([]string{"--endpoints", endpoint}, strings.Fields(args)...), strings.NewReader(""), out, out), out.String()
	}
	for _, args := range []string{"put k v", "user add root:secret", "user grant-role root root", "user add ann:pw", "user add bob:pw", "auth enable"} {
		if code, said := run(args); code != 0 {
			t.Fatalf("%s: %s", args, said)
		}
	}
	q, err := http.NewRequestWithContext(t.Context(), http.MethodPost, endpoint+"/v3/auth/authenticate", strings.NewReader(`{"name": "root", "password": "secret"}`))
	if err != nil {
		t.Fatal(err)
	}
	r, err := http.DefaultClient.Do(q)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	var login struct{ Token string }
	if err := json.NewDecoder(r.Body).Decode(&login); err != nil {
		t.Fatal(err)
	}

	// The last write before the crash must not be forgotten.
	if code, said := run("--user root:secret user delete bob"); code != 0 {
		t.Fatal(said)
	}

	// The second member is suspended, and the first restarts during the outage.
	c.Members[1].Pause(t)
	c.Members[0].Kill()
	c.Members[0].Restart(t)
	cluster.Eventually(t, testTimeout, 20*time.Millisecond, "the earlier token to work again", func() bool {
		code, _ := run("--auth-jwt-token " + login.Token + " explain key k")
		return code == 0
	})
	var asked sync.WaitGroup
	for args, want := range map[string]string{
		"--user ann:pw doctor":                         "Not running: " + c.Members[1].Name,
		"--user root:secret doctor":                    c.Members[1].Name + " is frozen",
		"--user ann:pw member list --consistency s":    c.Members[1].Name,
		"--user ann:pw member list":                    "more than half",
		"--user ann:wrong member list --consistency s": "authentication failed",
		"--user root:secret endpoint status":           endpoint + ", ",
		"--user root:secret endpoint status --cluster": endpoint + ", ",
		"--user root:wrong endpoint status":            "authentication failed",
		"--user ann:wrong doctor":                      "authentication failed",
		"--user bob:pw doctor":                         "authentication failed",
		"--user root:secret explain key k":             `k holds "v"`,
		"--user ann:pw explain key k":                  "Permission denied",
		"--user root:wrong explain key k":              "log in",
	} {
		asked.Go(func() {
			if _, said := run("--command-timeout 1s " + args); !strings.Contains(said, want) {
				t.Errorf("%s: %q does not say %q", args, said, want)
			}
		})
	}
	asked.Wait()
}
