package members

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestHistoryNamesWhoDeregistered(t *testing.T) {
	slot.Parallel(t)
	m := harness.StartCluster(t, 1).Members[0]
	ctl := func(args string) string {
		cmd := exec.Command(harness.Muster, strings.Fields("ctl --endpoints="+m.Client+" "+args)...)
		return string(harness.Must[[]byte](t)(cmd.Output()))
	}
	for _, args := range []string{
		"user add root:pw", "user add bob:pw", "user grant-role bob root", "user add sam:pw", "role add shop",
		"role grant-permission shop read /muster/v1/inst/default/pay/ --prefix", "user grant-role sam shop",
		"put " + hostrecord.VanishedKey("default", "old") + " {", "auth enable",
	} {
		ctl(args)
	}
	owner, bob := harness.RegistryAPI("http://root:pw@"+m.Client), harness.RegistryAPI("http://bob:pw@"+m.Client)
	const registration = `{"endpoints": [{"addr": "127.0.0.1", "port": 80}], "ttl": 600}`
	for _, id := range []string{"ctl", "http", "key1", "key2"} {
		owner.Register(t, "pay/instances/"+id, registration)
	}
	for i := range 10 {
		for _, service := range []string{"pay", "cron"} {
			name := fmt.Sprint(service, "/instances/routine", i)
			owner.Want(t, 204, "DELETE", "/v1/services/"+name+"?lease="+owner.Register(t, name, registration).Lease, "")
		}
	}

	ctl("--user=bob:pw service deregister pay/ctl --reason=private --by=ann")
	bob.Want(t, 204, "DELETE", "/v1/services/pay/instances/http", "")
	ctl("--user=bob:pw del --prefix /muster/v1/inst/default/pay/")
	ctl("--user=bob:pw service forget old")

	const removed = `bob\|service deregister pay/`
	all := ctl("--user=root:pw history --kind=change -w json")
	expectOnce(t, all, removed+`ctl reason="private"`, `root\|service deregister cron/routine0`, `bob\|service forget`)
	if strings.Contains(all, "pay/routine") || strings.Count(all, "cron/routine") > 6 { // the hour may have changed
		t.Errorf("routine deregistrations fill the history:\n%s", all)
	}

	team := ctl("--user=sam:pw history --kind=change -w json")
	expectOnce(t, team, removed+"ctl$", removed+"http$", removed+"key1 and 1 more$")
	if strings.Contains(team, "private") || strings.Contains(team, "cron") {
		t.Errorf("the team got:\n%s", team)
	}
}

func TestAHostsHistoryIncludesChangesOfItsInstances(t *testing.T) {
	slot.Parallel(t)
	m := harness.StartCluster(t, 1).Members[0]
	ctl := func(args string) string {
		cmd := exec.Command(harness.Muster, strings.Fields("ctl --endpoints="+m.Client+" "+args)...)
		return string(harness.Must[[]byte](t)(cmd.Output()))
	}
	for _, node := range []string{"h1", "h2"} {
		registration := `{"node": "` + node + `", "endpoints": [{"addr": "127.0.0.1", "port": 80}], "ttl": 600}`
		harness.RegistryAPI("http://"+m.Client).Register(t, "pay/instances/on-"+node, registration)
		ctl("service drain pay/on-" + node + " --for=1h")
		ctl("service resume pay/on-" + node)
		ctl("service deregister pay/on-" + node)
	}

	for _, args := range []string{
		"user add root:pw", "user add sam:pw", "role add shop --for app --services pay", "user grant-role sam shop",
		"auth enable",
	} {
		ctl(args)
	}

	got := ctl("--user=sam:pw history --kind=change --host=h1 -w json")
	expectOnce(t, got, `\|service drain pay/on-h1`, `\|service resume pay/on-h1`, `\|service deregister pay/on-h1`)
	if strings.Contains(got, "on-h2") {
		t.Errorf("the history of h1 has another host's instance:\n%s", got)
	}
}
