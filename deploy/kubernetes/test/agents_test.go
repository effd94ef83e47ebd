package kubernetes

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"helm.sh/helm/v4/pkg/chart/v2/loader"
	"helm.sh/helm/v4/pkg/engine"
	appsv1 "k8s.io/api/apps/v1"
	"k8s.io/apimachinery/pkg/labels"
)

const (
	withAgents = "agents: {enabled: true}\n"
	noMembers  = "members: {enabled: false}\n"
)

func agentsOf(t *testing.T, values string) *appsv1.DaemonSet {
	t.Helper()
	objects, err := render(values)
	for _, o := range objects {
		if set, ok := o.(*appsv1.DaemonSet); ok {
			return set
		}
	}
	t.Fatalf("%s: no DaemonSet: %v", values, err)
	return nil
}

func TestAgentsGetTheEndpointsAndSecretsOfTheirCluster(t *testing.T) {
	for _, c := range []struct{ values, want string }{
		{withAgents, "[http://muster.default.svc:2379]"},
		{withAgents + "secure: true", "[muster-agent-token]"},
		{withAgents + noMembers, "[muster-agent-token]"},
		{secured + "\nagents: {enabled: true, tlsSecret: mine}", "[https://muster.default.svc:2379 mine]"},
		{noMembers + "agents: {enabled: true, endpoints: ['a:1', 'b:1']}", "[a:1,b:1]"},
		{noMembers + "agents: {enabled: true, endpoints: ['a:1'], enrollSecret: mine}", "[a:1 mine]"},
	} {
		pod := agentsOf(t, c.values).Spec.Template.Spec
		var got []string
		for _, v := range pod.Containers[0].Env {
			if v.Name == "MUSTER_ENDPOINTS" {
				got = append(got, v.Value)
			}
		}
		for _, v := range pod.Volumes {
			if v.Secret != nil {
				got = append(got, v.Secret.SecretName)
			}
		}
		if fmt.Sprint(got) != c.want {
			t.Errorf("%s: got %v, want %s", c.values, got, c.want)
		}
	}
}

func TestAgentsAreIndependentOfTheMembers(t *testing.T) {
	want, services := objectsOf(t, "")
	if got, _ := objectsOf(t, withAgents); !reflect.DeepEqual(got, want) {
		t.Error("enabling the agents changes the members")
	}

	agent := labels.Set(agentsOf(t, withAgents).Spec.Template.Labels)
	for name, service := range services {
		if labels.SelectorFromSet(service.Spec.Selector).Matches(agent) {
			t.Errorf("the Service %s selects the agents", name)
		}
	}

	if objects, err := render(withAgents + noMembers); len(objects) != 4 {
		t.Errorf("got %d objects without members, want 4: %v", len(objects), err)
	}
}

// With --reuse-values, the defaults are those of the installed chart.
func TestValuesFromBeforeTheAgentsRenderTheSame(t *testing.T) {
	chart, err := loader.Load("../muster")
	if err != nil {
		t.Fatal(err)
	}
	delete(chart.Values, "agents")
	delete(chart.Values, "members")
	delete(chart.Values, "externalService")

	for _, values := range []string{"", withAgents, withAgents + "secure: true"} {
		want, _ := render(values)
		if got, err := renderChart(engine.Engine{}, chart, values); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q: %v\ngot  %v\nwant %v", values, err, got, want)
		}
	}
}

func TestUnusableAgentValuesAreRejected(t *testing.T) {
	const backup = "backup: {enabled: true, claim: a, unencrypted: true}"
	for _, c := range []struct{ values, want string }{
		{noMembers, "nothing to install"},
		{noMembers + withAgents + backup, "own members"},
		{withAgents + secured, "agents.tlsSecret"},
		{noMembers + "agents: {enabled: true, tlsSecret: mine}", "agents.endpoints"},
		{"agents: {allowNamespaces: [shop]}", "allowNamespaces"},
	} {
		if _, err := render(c.values); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %s", c.values, err, c.want)
		}
	}
}
