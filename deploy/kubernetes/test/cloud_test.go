package kubernetes

import (
	"fmt"
	"reflect"
	"regexp"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

var helmCommand = regexp.MustCompile(`(?m)^helm (.*\\\n)*.*`)

// guide returns the guide's code block with the given text, for this cluster's Service range.
func (c *cluster) guide(text string) string {
	c.Helper()
	return strings.ReplaceAll(c.block("../../../docs/guides/kubernetes.md", text), "10.96.0.", "10.0.0.")
}

func TestExternalServiceLeavesTheOthersUnchanged(t *testing.T) {
	_, want := objectsOf(t, "")
	_, got := objectsOf(t, "externalService: {type: LoadBalancer, annotations: {internal: 'true'}}")
	external := got["muster-external"]
	delete(got, "muster-external")
	if external == nil || !reflect.DeepEqual(got, want) {
		t.Fatalf("got %v and %v, want an external Service and %v", external, got, want)
	}

	spec := want["muster"].Spec
	spec.Type, spec.Ports = corev1.ServiceTypeLoadBalancer, spec.Ports[:1]
	if !reflect.DeepEqual(external.Spec, spec) || external.Annotations["internal"] != "true" {
		t.Errorf("got %v, want the annotation and %v", external, spec)
	}
}

func TestQuotaIsOptionalAndFollowsTheAgentsClass(t *testing.T) {
	for values, want := range map[string]string{
		withAgents:                      "[]",
		"agents: {priorityQuota: true}": "[]",
		"agents: {enabled: true, priorityQuota: true}": "[system-node-critical]",

		"agents: {enabled: true, priorityQuota: true, priorityClassName: high}": "[high]",
		"agents: {enabled: true, priorityQuota: true, priorityClassName: ''}":   "[]",
	} {
		objects, err := render(values)
		var got []string
		for _, o := range objects {
			if quota, ok := o.(*corev1.ResourceQuota); ok {
				got = append(got, quota.Spec.ScopeSelector.MatchExpressions[0].Values...)
			}
		}
		if err != nil || fmt.Sprint(got) != want {
			t.Errorf("%s: got quotas for %v, want %s; %v", values, got, want, err)
		}
	}
}

// The guide's releases are admitted under the rules of AWS and Google Cloud, and an upgrade does
// not adopt its values. No pod runs, because the kubelet stand-in ignores these namespaces.
func TestGuideSuitsClouds(t *testing.T) {
	if !isolate(t) {
		return
	}
	c := startCluster(t)
	c.run(`kubectl label nodes --all kubernetes.io/os=linux
	  for name in earlier muster muster-agents; do kubectl create namespace $name; done`)
	const updated = " get daemonset muster-agent -o jsonpath='{.status.observedGeneration} " +
		"{.status.updatedNumberScheduled}'"

	c.step("upgrade a release with a load balancer and without a quota")
	const services = "kubectl -n earlier get service,resourcequota " +
		"-o jsonpath='{range .items[*]}{.metadata.name} {.metadata.uid} {.spec}{end}'"
	const values = " -n earlier --set secure=true,service.type=LoadBalancer,agents.enabled=true"
	c.run("helm install muster " + c.lastChart() + values)
	c.await("kubectl -n earlier get events | grep -c 'insufficient quota to match these scopes' > /dev/null", "")
	before := c.run(services)
	for _, command := range []string{upgrade + "-n earlier", "helm upgrade muster deploy/kubernetes/muster" + values} {
		c.run(command)
		c.await(services, before)
	}

	c.step("install the members behind a load balancer with one protocol")
	c.run(helmCommand.FindString(c.guide("secure=true")))
	c.await(`kubectl -n muster get service --field-selector spec.type=LoadBalancer \
	  -o jsonpath='{.items[*].metadata.name} {..ports[*].protocol} {..ports[*].port}'`, "muster-external TCP 2379")
	c.await(`kubectl -n muster get service muster muster-dns -o jsonpath='{..ports[?(@.protocol=="UDP")].port}'`,
		"53 53")

	c.step("admit the agents, their successors and other pods")
	c.run(helmCommand.FindString(c.guide("--set agents.enabled")))
	c.await("kubectl -n muster"+updated, "1 6")
	c.run(c.guide("muster-agent-dns"))
	c.await(`kubectl -n muster get pod -o jsonpath='{.items[?(@.metadata.deletionTimestamp)].metadata.name}' |
	  xargs -r kubectl -n muster delete pod --force &> /dev/null # as a kubelet would
	  kubectl -n muster`+updated, "2 6")
	// Each deletion makes Kubernetes count again from its cache, which can lack a pod that is new.
	const used = "kubectl -n muster get resourcequota muster-agent -o jsonpath='{.status.used.pods}'"
	c.await(used, "6")
	c.run(`kubectl -n muster run plain --image=other
	  kubectl -n muster run critical --image=other \
	    --overrides='{"spec": {"priorityClassName": "system-node-critical"}}'`)
	c.await(used, "7")

	c.step("send DNS queries to an agent that is not ready")
	c.run(`pod=$(kubectl -n muster get pod --selector app.kubernetes.io/name=muster-agent -o name | sed -n 1p)
	  kubectl -n muster patch $pod --subresource status -p 'status: {podIP: 10.9.1.1, podIPs: [{ip: 10.9.1.1}]}'`)
	c.await(`kubectl -n muster get endpointslice --selector kubernetes.io/service-name=muster-agent-dns \
	  -o jsonpath='{..addresses[*]} {..ports[*].port} {..conditions.ready} {..conditions.serving}'`,
		"10.9.1.1 8600 8600 true false")

	c.step("admit agents without members")
	c.run(helmCommand.FindString(c.guide("members.enabled=false")))
	c.await("kubectl -n muster-agents"+updated, "1 6")
}
