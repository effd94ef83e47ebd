package services

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/discovery/httpapi"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// These tests check that Muster avoids known failure modes of other registries. Similar tests for
// DNS are in dns_cache_test.go and dnsserver, for resolvers in internal/test/ecosystem, and for
// streams in registry_http_test.go and discovery/httpapi.

// statuses counts a service's instances by status. It also counts the instances that receive
// traffic.
func statuses(t *testing.T, a harness.RegistryAPI, service string) map[string]int {
	t.Helper()
	var s httpapi.Service
	if err := json.Unmarshal([]byte(a.Want(t, 200, "GET", "/v1/services/"+service+"?status=any", "")), &s); err != nil {
		t.Fatal(err)
	}
	counts := map[string]int{}
	for _, i := range s.Instances {
		counts[i.Status]++
		if i.Serving {
			counts["serving"]++
		}
	}
	return counts
}

// When many instances stop renewing at once, the registry keeps them and marks them as suspect. It
// must neither keep them forever nor report them as healthy.
func TestSuspectInstancesAreMarkedAndEventuallyRemoved(t *testing.T) {
	slot.Parallel(t)
	const agents, each, ttl = 12, 5, 3
	c := harness.StartCluster(t, 1, "--suspect-time=4s")
	m := c.Members[0]
	a := harness.RegistryOf(m)
	cl := harness.Connect(t, m.Client)
	var leases []string
	for i := range agents {
		body := fmt.Sprintf(`{"endpoints":[{"name":"http","addr":"10.0.0.%d","port":1}],"ttl":%d}`, i+1, ttl)
		g := a.Register(t, fmt.Sprintf("web/instances/a%d-0", i), body)
		leases = append(leases, g.Lease)
		for k := range each - 1 {
			body := strings.Replace(body, fmt.Sprintf(`"ttl":%d`, ttl), fmt.Sprintf(`"lease":%q`, g.Lease), 1)
			a.Register(t, fmt.Sprintf("web/instances/a%d-%d", i, k+1), body)
		}
	}
	lock := harness.Must[*clientv3.LeaseGrantResponse](t)(cl.Grant(harness.Within(t, harness.WaitTimeout), ttl))
	harness.Must[*clientv3.PutResponse](t)(cl.Put(harness.Within(t, harness.WaitTimeout), "lock/x",
		"", clientv3.WithLease(lock.ID)))
	renewing := leases
	renew := func() {
		for _, l := range renewing {
			a.Want(t, 200, "POST", "/v1/leases/"+l+"/renew", "")
		}
	}
	renew() // give all leases the same deadline, however long registration took
	began := time.Now()
	renewing = leases[: agents/2 : agents/2]
	await := func(what string, ok func() bool) time.Duration {
		t.Helper()
		harness.Eventually(t, what, func() bool { renew(); return ok() })
		return time.Since(began)
	}
	isFree := func() bool { return len(harness.Get(t, cl, "lock/x").Kvs) == 0 }
	if took := await("the lock is free", isFree); took > (ttl+2)*time.Second {
		t.Errorf("the lock's lease of %d s ended after %v", ttl, took)
	}
	half := agents / 2 * each
	await("half of them are suspect", func() bool { return statuses(t, a, "web")["SUSPECT"] == half })
	if got := statuses(t, a, "web"); got["serving"] != half || got["PASSING"] != half {
		t.Errorf("%v, want half of them marked, and the other half served", got)
	}
	if records, code := harness.QuerySRV(m.DNS, harness.WebName); records == 0 || code != dns.RcodeSuccess {
		t.Errorf("DNS has %d answers, code %d", records, code)
	}
	r := harness.RunProgram(t, nil, "", harness.Muster, "ctl", "--endpoints="+m.Client, "alarm", "list")
	if !strings.Contains(r.Stdout, "alarm:SUSPECT") {
		t.Errorf("no alarm: %s%s", r.Stdout, r.Stderr)
	}
	if r := harness.Must[*clientv3.AlarmResponse](t)(
		cl.AlarmList(harness.Within(t, harness.WaitTimeout))); len(r.Alarms) != 0 {
		t.Errorf("etcd clients see %v and would consider the member unhealthy", r.Alarms)
	}
	if r := harness.Must[*clientv3.StatusResponse](t)(cl.Status(harness.Within(t, harness.WaitTimeout),
		m.Client)); len(r.Errors) != 0 {
		t.Errorf("status has %q", r.Errors)
	}
	// One instance resumes renewing, and another registers again.
	renewing = append(renewing, leases[agents/2])
	a.Register(t, fmt.Sprintf("web/instances/a%d-0", agents-1), `{"endpoints":[{"addr":"10.0.0.9","port":1}],"ttl":60}`)
	await("instances that renew are no longer suspect", func() bool {
		return statuses(t, a, "web")["PASSING"] == half+each+1
	})
	took := await("the other instances are removed", func() bool { return statuses(t, a, "web")["SUSPECT"] == 0 })
	if took < 4*time.Second || took > 20*time.Second {
		t.Errorf("the suspect instances were removed after %v", took)
	}
	if got := statuses(t, a, "web")["PASSING"]; got != half+each+1 {
		t.Errorf("%d instances are left, want %d", got, half+each+1)
	}
	await("the alarm ends", func() bool {
		return harness.RunProgram(t, nil, "", harness.Muster, "ctl", "--endpoints="+m.Client,
			"alarm", "list").Stdout == ""
	})
}

// After a leader stall, leases must not all expire together, which would remove instances that were
// still renewing.
func TestLeaderStallExpiresNoRenewedLeases(t *testing.T) {
	slot.Parallel(t)
	const leases, ttl = 1000, 4
	c := harness.StartCluster(t, 3)
	stalled := c.Leader(t, harness.Connect(t, c.Endpoints()...))
	// Use only the other members, because a connection to the stalled member would hang silently.
	var others []string
	for _, m := range c.Members {
		if m != stalled {
			others = append(others, m.Client)
		}
	}
	cl := harness.Connect(t, others...)
	var ended atomic.Int64
	for range leases {
		l := harness.Must[*clientv3.LeaseGrantResponse](t)(cl.Grant(harness.Within(t, harness.WaitTimeout), ttl))
		// Do not use WithRequireLeader: it makes the client drop its leases as soon as there is no
		// leader.
		alive, err := cl.KeepAlive(t.Context(), l.ID)
		if err != nil {
			t.Fatal(err)
		}
		go func() {
			for range alive { //nolint:revive // wait for the channel to close
			}
			ended.Add(1)
		}()
	}
	stalled.Pause(t)
	<-time.After(2 * ttl * time.Second)
	stalled.Resume(t)
	leader := c.Leader(t, cl)
	leader.Kill()
	leader.Start(t)
	n := len(harness.Must[*clientv3.LeaseLeasesResponse](t)(cl.Leases(harness.Within(t, harness.WaitTimeout))).Leases)
	if n != leases || ended.Load() != 0 {
		t.Errorf("%d of %d leases are left, and %d clients abandoned their leases", n, leases, ended.Load())
	}
}

// A registry that has just started and has loaded nothing yet must not return empty results.
func TestRestartedMemberGivesNoEmptyAnswers(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 1)
	m := c.Members[0]
	a := harness.RegistryOf(m)
	a.Register(t, "web/instances/a", `{"endpoints":[{"addr":"10.0.0.7","port":1}],"ttl":3600}`)
	for range 3 {
		m.Kill()
		wrong := make(chan string, 1)
		go func() { // start polling before the member listens
			for answered := 0; answered < 3; {
				for _, path := range []string{"/v1/services/web", "/v1/sd/prometheus", "/v1/services"} {
					r, err := http.Get(string(a) + path) //nolint:noctx // it ends with the member
					if err != nil {
						continue
					}
					body, err := io.ReadAll(r.Body)
					r.Body.Close()
					if err != nil || r.StatusCode != http.StatusOK {
						continue
					}
					answered++
					if !strings.Contains(string(body), "web") || strings.Contains(string(body), "[]") {
						wrong <- path + ": " + string(body)
						return
					}
				}
			}
			wrong <- ""
		}()
		m.Start(t)
		if text := <-wrong; text != "" {
			t.Fatal(text)
		}
	}
	a.Want(t, 204, "DELETE", "/v1/services/web/instances/a", "")
	harness.Eventually(t, "deregistering the last instance takes effect", func() bool {
		_, body := a.Do(t, "GET", "/v1/sd/prometheus", "")
		return body == "[]\n"
	})
}

// Adding or removing a second registration on the same lease must not remove the first.
func TestRegistrationsOnOneLeaseAreIndependent(t *testing.T) {
	slot.Parallel(t)
	const ttl = 2
	a := harness.RegistryOf(harness.StartCluster(t, 1).Members[0])
	g := a.Register(t, "one/instances/a", fmt.Sprintf(`{"endpoints":[{"addr":"10.0.0.7","port":1}],"ttl":%d}`, ttl))
	for _, name := range []string{"two", "three", "four"} {
		a.Register(t, name+"/instances/a",
			fmt.Sprintf(`{"endpoints":[{"addr":"10.0.0.7","port":1}],"lease":%q}`, g.Lease))
	}
	a.Want(t, 204, "DELETE", "/v1/services/four/instances/a?lease="+g.Lease, "")
	renewal := time.NewTicker(ttl * time.Second / 3)
	defer renewal.Stop()
	for began := time.Now(); time.Since(began) < 3*ttl*time.Second; <-renewal.C {
		a.Want(t, 200, "POST", "/v1/leases/"+g.Lease+"/renew", "")
	}
	for _, name := range []string{"one", "two", "three"} {
		a.Want(t, 200, "GET", "/v1/services/"+name, "", `"id":"a"`)
	}
}

// A lookup of the namespace "user" must not match "user-admin", and a lookup of the service "web"
// must not match "web-admin". They would match if the key prefix had no trailing slash.
func TestHTTPLookupDoesNotMatchLongerNames(t *testing.T) {
	slot.Parallel(t)
	a := harness.RegistryOf(harness.StartCluster(t, 1).Members[0])
	var last int64
	for _, name := range []string{"web.user", "web-admin.user", "web.user-admin"} {
		last = a.Register(t, name+"/instances/of-"+strings.ReplaceAll(name, ".", "-"),
			`{"endpoints":[{"addr":"10.0.0.7","port":1}]}`).Rev
	}
	// The first query is served from the store, and the second from memory.
	for _, from := range []string{fmt.Sprintf("?min_rev=%d", last), "?min_rev=1"} {
		body := a.Want(t, 200, "GET", "/v1/services/web.user"+from, "", "of-web-user")
		if strings.Contains(body, "admin") {
			t.Errorf("web.user%s: %s", from, body)
		}
	}
	if body := a.Want(t, 200, "GET", "/v1/services?namespace=user", ""); strings.Contains(body, "user-admin") {
		t.Errorf("namespace user: %s", body)
	}
}

// A flapping check must not rewrite the other instances of its registrar, which could make them
// appear unhealthy for a moment.
func TestFlappingCheckDoesNotRewriteOtherInstances(t *testing.T) {
	slot.Parallel(t)
	a := harness.RegistryOf(harness.StartCluster(t, 1).Members[0])
	for _, id := range []string{"a", "b", "c"} {
		a.Register(t, "web/instances/"+id, `{"endpoints":[{"addr":"10.0.0.7","port":1}]}`)
	}
	s := followEvents(t, a, "/v1/services/web?status=any", "")
	s.want(t, "snapshot", `"id":"c"`)
	for i := range 20 {
		status := []string{"CRITICAL", "PASSING"}[i%2]
		a.Want(t, 204, "PUT", "/v1/services/web/instances/b/health", fmt.Sprintf(`{"status":%q}`, status))
		name, data := s.next(t)
		if name != "change" || !strings.Contains(data, `"changed":[{"id":"b"`) || strings.Count(data, `"id":`) != 1 || !strings.Contains(data, status) {
			t.Fatalf("%s %s, want b alone, %s", name, data, status)
		}
	}
}

// Permission to register a service must not allow a user to run commands on hosts.
func TestRegistrationCannotRunCommands(t *testing.T) {
	slot.Parallel(t)
	a := harness.RegistryOf(harness.StartCluster(t, 1).Members[0])
	for _, check := range []string{`"checks":[{"exec":["id"]}]`, `"check":{"script":"id"}`, `"check":{"args":["id"]}`, `"exec":["id"]`} {
		a.Want(t, 400, "PUT", "/v1/services/web/instances/a",
			`{"endpoints":[{"addr":"10.0.0.7","port":1}],`+check+`}`, "unknown field")
	}
}
