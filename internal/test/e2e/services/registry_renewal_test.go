package services

import (
	"fmt"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// A renewal reports whether the instance is still registered. An instance can be removed while its
// lease is still alive.
func TestRenewalReportsLostInstances(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 3)
	a, b := harness.RegistryOf(c.Members[0]), harness.RegistryOf(c.Members[1])
	at := func(port int, more string) string {
		return fmt.Sprintf(`{"endpoints":[{"addr":"10.0.0.7","port":%d}]%s}`, port, more)
	}
	renew := func(code int, lease string, texts ...string) {
		t.Helper()
		b.Want(t, code, "POST", "/v1/leases/"+lease+"/renew", "", texts...)
	}
	mine := a.Register(t, "web/instances/one", at(1, `,"ttl":60`)).Lease
	a.Register(t, "web.shop/instances/two", at(1, `,"lease":"`+mine+`"`))
	renew(200, mine)

	// An operator removes the instance over HTTP, with ctl, or by deleting its key.
	for _, remove := range []func(){
		func() { b.Want(t, 204, "DELETE", "/v1/services/web/instances/one", "") },
		func() {
			r := harness.RunProgram(t, nil, "", harness.Muster, "ctl", "--endpoints="+c.Members[0].Client,
				"service", "deregister", "web/one")
			if r.Code != 0 {
				t.Fatal(r.Stderr)
			}
		},
		func() {
			r := harness.RunProgram(t, nil, "", harness.Muster, "ctl", "--endpoints="+c.Members[0].Client, "del",
				"/muster/v1/inst/default/web/one")
			if r.Code != 0 {
				t.Fatal(r.Stderr)
			}
		},
	} {
		remove()
		renew(404, mine, "register again", `"instances":["web/one"]`)
		a.Register(t, "web/instances/one", at(1, `,"lease":"`+mine+`"`))
		renew(200, mine)
	}

	// Another program takes over the instance. The first program's requests must no longer affect
	// the instance.
	theirs := b.Register(t, "web.shop/instances/two", at(2, `,"ttl":60`)).Lease
	renew(409, mine, "another program has taken over web.shop/two", `"instances":["web.shop/two"]`)
	renew(200, theirs)
	health := `{"status":"critical","lease":"` + mine + `"}`
	a.Want(t, 409, "PUT", "/v1/services/web.shop/instances/two/health", health)
	a.Want(t, 204, "DELETE", "/v1/services/web.shop/instances/two?lease="+mine, "")
	renew(200, mine) // after the DELETE, renewals no longer report the instance as lost
	renew(200, theirs)
	a.Register(t, "web.shop/instances/two", at(1, `,"lease":"`+mine+`"`))
	renew(409, theirs)
	a.Want(t, 204, "DELETE", "/v1/leases/"+mine, "")
	renew(404, theirs, `"instances":["web.shop/two"]`)
	a.Want(t, 404, "PUT", "/v1/services/web.shop/instances/two/health", health)
	renew(404, mine, "has ended")

	// A registrar takes over the instance.
	last := a.Register(t, "api/instances/api-1", at(1, `,"ttl":60`)).Lease
	a.Want(t, 204, "DELETE", "/v1/services/api/instances/api-1", "")
	harness.StartSidecar(t, c, "api", "--port=http=8080")
	// Wait for the registrar's address, because DNS may still show the deleted instance.
	harness.AwaitAddresses(t, c.Members[0].DNS, "api.default.svc.muster.internal.", "127.0.0.1")
	renew(409, last, "the registrar")
}
