package ecosystem

import (
	"flag"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/slot"
)

var podCount = flag.Int("pods", 0, "number of pods with which to run TestFullNodeCosts, as make bench-pods does")

const (
	listMusterKeys = "get --prefix /muster/ --keys-only"
	agentStatus    = "muster agent status --data-dir agent"
)

// The steps share one API server, because it is slow to start. Each removes the pods that it adds.
func TestAgentRegistersItsNodesPods(t *testing.T) {
	slot.Parallel(t)
	withKubeNode(t, func(n *kubeNode) {
		n.await("muster ctl node list", `n1.*\bup\b`)
		n.await("muster ctl get /muster/hosts/n1", `"expire_with_lease":true`)
		n.stopAgent() // an empty node gives up its ephemeral name, and must get it back
		n.checkWrongEndpointIsUnready()
		n.startAgent()
		n.await(agentStatus+" --ready && echo passed", "passed\n$")
		live := n.startPod("live", webAnnotations, gatedSpec, true)
		live.awaitGate()

		n.checkReplacementsLeaveNothing()
		n.checkHealthFollowsThePod()
		n.checkOtherGatesWithdrawThePod()
		n.checkBadPodsAreExplained(live)
		n.checkRestartsRemoveNothing(live)
		n.checkGateWaitsForTraffic(live)

		live.terminate()
		n.await("muster ctl get /muster/hosts/n1 | grep -c services", "^0")
		n.agent.Kill()
		n.await("muster ctl get /muster/hosts/n1", `"left"`)
		n.wantNoProblems()
	})
}

func (n *kubeNode) wantNoProblems() {
	n.Helper()
	n.await("muster ctl doctor | grep -E 'n1|shop'", "^$")
}

func (n *kubeNode) checkWrongEndpointIsUnready() {
	n.startAgent("MUSTER_ENDPOINTS=https://127.0.0.1:2397", "MUSTER_DNS_LISTEN=")
	n.await(agentStatus+" -w json", `"unready": *"the cluster has not answered`)
	n.stopAgent()
}

func (n *kubeNode) checkReplacementsLeaveNothing() {
	n.await("muster ctl "+listMusterKeys, "/passed/shop/web") // the leader adds it after the first pod
	keys, identities := n.ctl(listMusterKeys), n.ctl("identity list | wc -l")
	for range 4 {
		var pods []*testPod
		for i := range 25 { // the names are reused, as in a StatefulSet
			pods = append(pods, n.startPod(fmt.Sprint("web-", i), webAnnotations, gatedSpec, true))
		}
		for _, p := range pods {
			p.awaitGate()
			p.terminate()
			p.remove()
		}
	}
	n.await("muster ctl "+listMusterKeys, "^"+regexp.QuoteMeta(keys)+"$")
	n.await("muster ctl identity list | wc -l", "^"+identities)
	n.wantNoProblems()
}

func (n *kubeNode) checkHealthFollowsThePod() {
	for name, end := range map[string]func(*testPod){
		"unready":     func(p *testPod) { p.setStatus("Running", false) },
		"terminating": (*testPod).terminate,
		"succeeded":   func(p *testPod) { p.setStatus("Succeeded", true) },
	} {
		p := n.startPod(name, webAnnotations, gatedSpec, true)
		p.awaitGate()
		end(p)
		p.awaitDNS("web.shop", false)
		p.wantGate(true)
		p.remove()
	}

	for _, c := range [][2]string{{"Failed", "crashed"}, {"Succeeded", "^$"}} {
		p := n.startPod("job", `muster.name: api, muster.port: "8080"`, ungatedSpec, true)
		p.awaitDNS("api.shop", true)
		p.setStatus(c[0], true)
		p.awaitDNS("api.shop", false)
		n.await("muster ctl get /muster/vanished/shop/api", c[1])
		p.remove()
	}

	job := n.startPod("job", `muster.name: api, muster.port: "8080"`, ungatedSpec+", restartPolicy: Never", true)
	job.awaitDNS("api.shop", true)
	n.await("muster ctl "+listMusterKeys, "/passed/shop/api") // this record outlives the instances
	job.patchStatus(`"containerStatuses": [{"name": "app", "state": {"terminated": {"exitCode": 0}}}]`)
	n.await("muster ctl "+listMusterKeys+" | grep shop/api", "^/muster/v1/passed/shop/api\n$")
	job.setStatus("Failed", false) // as when its deadline passes before its sidecars have ended
	n.await("muster ctl get /muster/vanished/shop/api", "crashed")
	job.remove()
	n.ctl("service forget api.shop")
}

func (n *kubeNode) checkOtherGatesWithdrawThePod() {
	const gates = ", readinessGates: [{conditionType: muster/registered}, {conditionType: example.com/serving}]"
	p := n.startPod("held", webAnnotations, ungatedSpec+gates, true)
	p.awaitGate()
	set := func(status string) {
		p.patchStatus(fmt.Sprintf(`"conditions": [{"type": "example.com/serving", "status": %q}]`, status))
	}
	set("True")
	set("False")
	p.awaitDNS("web.shop", false)

	n.stopAgent()
	n.startAgent()
	n.await("muster agent checks --data-dir agent", "example.com/serving is no longer true")
	set("True")
	p.awaitDNS("web.shop", true)
	p.remove()
}

func (n *kubeNode) checkBadPodsAreExplained(live *testPod) {
	reasons := map[*testPod]string{}
	for annotations, reason := range map[string]string{
		`muster.name: web, muster.port: http`:                                     "expected a number",
		`muster.name: web.shop, muster.port: "8080"`:                              "contains a dot",
		`muster.name: web`:                                                        "needs muster.name and muster.port",
		`muster.name: web, muster.port: "8081"`:                                   "port-8081",
		`muster.name: refused, muster.port: "8080"`:                               "cannot be stored",
		webAnnotations + ", muster.ns: bank":                                      "shop:bank",
		webAnnotations + ", muster.id: live":                                      "remove muster.id",
		webAnnotations + ", muster.addr: 10.9.0.1":                                "is unknown",
		webAnnotations + ", muster.node: n2":                                      "is unknown",
		webAnnotations + ", muster.check.exec: /bin/true":                         "exec",
		webAnnotations + ", muster.check.container: live":                         "container",
		webAnnotations + ", muster.check.alias: web.bank":                         "alias",
		webAnnotations + `, muster.check.tcp: "10.9.0.1:8080"`:                    "own ports",
		webAnnotations + ", muster.check.http: /, muster.check.tls.ca: token.pem": "certificate files",
	} {
		for _, spec := range []string{gatedSpec, ungatedSpec} {
			reasons[n.startPod(fmt.Sprint("bad-", len(reasons)), annotations, spec, true)] = reason
		}
	}
	elsewhere := n.startPod("elsewhere", webAnnotations, "nodeName: n2", true)
	allowed := n.startPod("allowed", webAnnotations+", muster.ns: shared", ungatedSpec, true)
	allowed.awaitDNS("web.shared", true)
	allowed.remove()

	n.send(http.MethodPatch, podsPath+live.name, `{"metadata": {"annotations": {"muster.port": "oops"}}}`)
	live.awaitEvent("the last valid annotations still apply")
	live.awaitGate()
	for p, reason := range reasons {
		p.awaitEvent(reason)
		p.wantGate(false)
		p.awaitDNS("web.shop", false)
		p.remove()
	}
	elsewhere.awaitDNS("web.shop", false)
	n.await("muster ctl "+listMusterKeys+" | grep -c bad-", "^0")
}

// The live pod still has its invalid annotation.
func (n *kubeNode) checkRestartsRemoveNothing(live *testPod) {
	doomed := n.startPod("doomed", webAnnotations, gatedSpec, true)
	doomed.awaitGate()
	revisions := func() (lines []string) {
		for key := range strings.FieldsSeq(n.ctl(listMusterKeys + " | grep n1-live")) {
			lines = append(lines, n.ctl("get -w fields "+key+" | grep CreateRevision"))
		}
		return lines
	}
	before := revisions()
	restart := func() {
		n.stopAgent()
		live.awaitGate()
		n.startAgent()
		n.await(agentStatus, "pods of n1: 2")
		live.awaitGate()
	}
	restart()
	n.link.Disconnect()
	n.ok(os.WriteFile(accountDir+"token", []byte("expired"), 0o600))
	restart()

	doomed.listener.Close() // only the TCP check can notice this
	doomed.awaitDNS("web.shop", false)
	doomed.remove()
	n.issueToken()
	n.link.Connect()
	n.await(agentStatus, "pods of n1: 1")
	if after := revisions(); !slices.Equal(after, before) {
		n.Errorf("the live pod's keys: got %v, want %v", after, before)
	}
	n.send(http.MethodPatch, podsPath+live.name, `{"metadata": {"annotations": {"muster.port": "8080"}}}`)
}

func (n *kubeNode) checkGateWaitsForTraffic(live *testPod) {
	p := n.startPod("next", webAnnotations, gatedSpec, false)
	n.await("muster ctl "+listMusterKeys, "n1-next")
	n.ok(n.member.Cmd.Process.Signal(syscall.SIGSTOP))
	p.setStatus("Running", true)
	p.awaitEvent("has not confirmed")
	p.wantGate(false)
	live.wantGate(true)
	n.ok(n.member.Cmd.Process.Signal(syscall.SIGCONT))
	p.awaitGate()
	p.remove()

	n.ctl("node drain n1")
	p = n.startPod("next", webAnnotations, gatedSpec, true)
	p.awaitEvent("node resume n1")
	p.wantGate(false)
	n.ctl("node resume n1")
	p.awaitGate()
	p.remove()
}

// A change is timed from before its request to the API server until the member's DNS shows it.
func TestFullNodeCosts(t *testing.T) {
	if *podCount == 0 {
		t.Skip("run with make bench-pods")
	}
	withKubeNode(t, func(n *kubeNode) {
		pods := make([]*testPod, *podCount)
		start := func(i int) { pods[i] = n.startPod(fmt.Sprint("web-", i), webAnnotations, gatedSpec, true) }
		for i := range pods {
			start(i)
		}
		for _, p := range pods {
			p.awaitGate()
		}

		delays := map[string][]time.Duration{}
		measure := func(kind string, i int, listed bool, change func()) {
			began := time.Now()
			change()
			pods[i].awaitDNS("web.shop", listed)
			delays[kind] = append(delays[kind], time.Since(began))
		}
		for i, p := range pods {
			measure("terminating", i, false, p.terminate)
			p.remove()
			measure("new", i, true, func() { start(i) })
		}
		for first := range 4 { // a quarter at a time, to stay clear of the protect threshold
			for _, ready := range []bool{false, true} {
				<-time.After(time.Second) // an instance's health is written at most once per second
				for i := first; i < len(pods); i += 4 {
					measure(fmt.Sprint("ready=", ready), i, ready, func() { pods[i].setStatus("Running", ready) })
				}
			}
		}
		for _, kind := range []string{"new", "ready=false", "ready=true", "terminating"} {
			d := slices.Sorted(slices.Values(delays[kind]))
			p50, p99 := d[len(d)/2], d[len(d)*99/100]
			fmt.Printf("%-12s %d changes, p50 %d ms, p99 %d ms\n", kind, len(d), p50.Milliseconds(), p99.Milliseconds())
			if p99 > time.Second {
				t.Error("the p99 exceeds a second")
			}
		}
		n.measureIdleAgent()

		n.agent.Kill()
		killed := time.Now()
		n.await("muster ctl "+listMusterKeys+" | grep -c n1-web", "^0")
		fmt.Printf("lost node: no pod's key is left after %.1f s, with a lease of 8 s\n", time.Since(killed).Seconds())
		n.await("muster ctl doctor", "n1")
	})
}

func (n *kubeNode) measureIdleAgent() {
	number := func(text, field string) int {
		value, err := strconv.Atoi(regexp.MustCompile(field + `\D+(\d+)`).FindStringSubmatch(text)[1])
		n.ok(err)
		return value
	}
	writes := func() (revision, requests int) {
		const metric = `apiserver_request_total{code="%d",component="apiserver",dry_run="",group="",resource="%s"`
		sum := n.api.sumMetrics(n.T, fmt.Sprintf(metric, http.StatusOK, "pods")) +
			n.api.sumMetrics(n.T, fmt.Sprintf(metric, http.StatusCreated, "events"))
		if sum == 0 {
			n.Fatal("the API server's metrics count no requests for pods")
		}
		return number(n.ctl("get none -w fields"), "Revision"), int(sum)
	}
	const idle = 30 * time.Second
	revision, requests := writes()
	<-time.After(idle)
	laterRevision, laterRequests := writes()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.agent.Cmd.Process.Pid))
	n.ok(err)

	mib := func(field string) float64 { return float64(number(string(status), field)) / 1024 }
	fmt.Printf("idle for %v: %d writes to Muster, %d requests to Kubernetes\n",
		idle, laterRevision-revision, laterRequests-requests)
	fmt.Printf("resident memory: peak %.1f MiB, now %.1f MiB, of which %.1f MiB are anonymous\n",
		mib("VmHWM"), mib("VmRSS"), mib("RssAnon"))
	if laterRevision != revision || laterRequests != requests || mib("VmHWM") >= 60 {
		n.Error("want no writes, and less than 60 MiB")
	}
}
