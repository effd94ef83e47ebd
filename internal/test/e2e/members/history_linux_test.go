package members

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// expectOnce requires each pattern to match one event, written as "USER|ACTION DETAIL".
func expectOnce(t *testing.T, output string, patterns ...string) {
	t.Helper()
	var events strings.Builder
	for line := range strings.Lines(output) {
		var e history.Event
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			t.Fatalf("%v: %s", err, line)
		}
		fmt.Fprintf(&events, "%s|%s %s\n", e.User, e.Action, e.Detail)
	}
	for _, pattern := range patterns {
		if n := len(regexp.MustCompile("(?m)^"+pattern).FindAllString(events.String(), -1)); n != 1 {
			t.Fatalf("%d events match %s in:\n%s", n, pattern, &events)
		}
	}
}

const curlWithCA = "curl -fsS --cacert .config/muster/profiles/default/ca.crt "

// setPayHealth registers an instance of the service pay with the given status.
func setPayHealth(p *cluster.Production, status registry.Status) {
	in := registry.Instance{NS: "default", Svc: "pay", ID: "a"}
	in.Endpoints = []registry.Endpoint{{Addr: "10.0.0.9", Port: 80}}
	p.Ctl("put", in.Ref().HealthKey(), string((&registry.Health{Status: status, Reason: "no database"}).Encode()))
	p.Ctl("put", in.Ref().InstanceKey(), string(in.Encode()))
}

func TestHistoryExplainsANight(t *testing.T) {
	slot.Parallel(t)
	cluster.WithProduction(t, func(p *cluster.Production) {
		laptop, m3 := p.Host("laptop"), p.Host("m3")
		query := "muster ctl history -w json --since " + time.Now().UTC().Format(time.RFC3339Nano)
		for count := 1; count <= 2; count++ {
			setPayHealth(p, registry.StatusCritical)
			laptop.Await(fmt.Sprintf(`%s --service pay | jq -se '.[0] | .state == "ongoing" and .count >= %d'`, query,
				count))
			setPayHealth(p, registry.StatusPassing)
			laptop.Await(query + ` --service pay | jq -se '.[0].state == "ended"'`)
		}
		p.Host("h2").Stop()
		p.Host("h2").Start()
		laptop.Run(`muster ctl --user bob:secret node drain h1 --by someone-else
			muster ctl service weight pay/a --to 5
			muster ctl role add support
			muster ctl user add carol:hunter2
			muster ctl --user bob:secret host-group grant fleet --local-role support
			muster ctl --user carol:hunter2 put greeting private-value || true
			muster ctl --endpoints ` + p.Host("m1").URL() + ` --user carol:hunter3 get greeting || true
			muster ctl --endpoints ` + m3.URL() + ` snapshot save copy.db
			muster ctl pki export ca.age --passphrase-file ` + cluster.SafeDir + `/passphrase
			muster ctl compaction "$(muster ctl get greeting -w json | jq .header.revision)"`)
		for _, m := range p.Members() {
			m.Await("cd " + cluster.DataDir + `/history
				cat export-* | grep 'snapshot save'
				cat export-* | grep -c 'pki export' | grep -x 2
				cat refusal-* | grep -c carol | grep -x '[2-9]'`)
		}

		for _, m := range p.Members() {
			m.Kill()
		}
		m3.Wipe()
		p.Host("m1").Launch()
		p.Host("m2").Start()
		m3.Configure("MUSTER_ENROLL_TOKEN=" + laptop.Await("muster ctl token create --for member --name m3"))
		m3.Start()
		night := []string{
			`\|service_down .*pay.*no database`, `agent:h2\|agent leave`, `agent:h2\|agent start`, `bob\|node drain h1`,
			`client:anne\|service weight pay/a weight=5`, `client:anne\|role add support`,
			`client:anne\|user add carol`,
			`bob\|host-group grant fleet local-roles=support`, `carol\|refused Put`, `carol\|login refused`,
			`client:anne\|snapshot save`, `client:anne\|pki export`, `client:anne\|compact`,
			`member:m3\|identity enroll`,
		}
		expectOnce(t, laptop.Await(query), night...)
		expectOnce(t, laptop.Run(query+" --service web"), `bob\|node drain h1`)
		if got := p.Ctl("history", "--kind=refusal"); strings.Contains(got, "LeaseGrant") {
			t.Errorf("healthy agents were refused:\n%s", got)
		}
		laptop.Run(query + " --kind member | grep election")
		p.Host("m1").Run("! grep -rE 'hunter|private-value' " + cluster.DataDir + "/history")
		if got := laptop.Await(query + " --user carol:hunter2"); strings.Contains(got, `"action"`) {
			t.Errorf("a user without roles got:\n%s", got)
		}

		p.Host("m2").Kill()
		m3.Kill()
		expectOnce(t, laptop.Await(query), night...)
		laptop.Run("muster ctl history --kind export 2>&1 | grep m2")
	})
}

func TestOutageIsNamedToThoseWhoMayReadIt(t *testing.T) {
	slot.Parallel(t)
	cluster.WithProduction(t, func(p *cluster.Production) {
		laptop := p.Host("laptop")
		laptop.Run(`muster ctl role add prometheus --for metrics
			muster ctl user add prometheus:secret
			muster ctl user grant-role prometheus prometheus
			muster ctl user add carol:secret
			muster ctl service set pay --meta team=shop`)
		setPayHealth(p, registry.StatusCritical)

		scrape := curlWithCA + p.Host("m1").URL() + "/metrics"
		named := scrape + ` -u prometheus:secret | grep '^muster_service_down{.*"pay",team="shop"} 1'`
		laptop.Await(named)
		for _, login := range []string{"", " -u carol:secret", " -u prometheus:wrong"} {
			got := laptop.Run(scrape + login)
			if strings.Contains(got, `pay"`) ||
				strings.Contains(got, "login_failed 1") != strings.HasSuffix(login, "wrong") {
				t.Errorf("the scrape with %q got:\n%s", login, got)
			}
		}

		// The command fails at first.
		laptop.Run(`muster ctl doctor --follow --for 0s -- sh -c '! mkdir tried && cat > notice' &
			timeout 50 sh -c 'until grep -s service_down/pay notice; do sleep 0.1; done'
			kill $!
			wait $!`)

		p.Host("m2").Kill()
		p.Host("m3").Kill()
		laptop.Await(scrape + " | grep '^etcd_server_has_leader 0'")
		laptop.Await(named)
	})
}

func TestHistoryNamesARevokedCaller(t *testing.T) {
	slot.Parallel(t)
	cluster.WithProduction(t, func(p *cluster.Production) {
		p.Host("m1").Run("muster ctl identity revoke client:anne")
		p.Host("laptop").Await("! muster ctl get greeting")
		p.Host("m1").Await("muster ctl history --kind refusal --by client:anne | grep 10.0.0.50")
	})
}

func TestHistoryCountsTheKeysOfALargeDeletion(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 1, "--history-keys=/config/")
	client, endpoint := harness.Connect(t, c.Endpoints()...), "--endpoints="+c.Members[0].Client
	for i := 100; i < 300; i++ {
		harness.Put(t, client, fmt.Sprint("/config/", i), "v")
	}
	harness.RunProgram(t, nil, "", harness.Muster, "ctl", endpoint, "del", "--prefix", "/config/")
	out := harness.Must[[]byte](t)(exec.Command(harness.Muster, "ctl", endpoint, "history", "--kind=change").Output())
	if want := `delete further keys that begin with "/config/2" (72 times`; !strings.Contains(string(out), want) {
		t.Errorf("no %s in:\n%s", want, out)
	}
}
