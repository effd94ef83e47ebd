package kubernetes

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	chartv2 "helm.sh/helm/v4/pkg/chart/v2"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
	"helm.sh/helm/v4/pkg/engine"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
)

const usual = `{enabled: true, global: {a: b}, nameOverride: store, fullnameOverride: shop-store, commonLabels: {team: a}, podLabels: {tier: b, app.kubernetes.io/name: c},
  priorityClassName: high, serviceAccountName: members, affinity: {nodeAffinity: {}}, topologySpreadConstraints: [{topologyKey: rack, whenUnsatisfiable: DoNotSchedule}],
  podSecurityContext: {runAsUser: "", fsGroup: 7}, securityContext: {readOnlyRootFilesystem: false}, extraEnv: [{name: GOGC, value: "50"}],
  extraVolumes: [{name: extra, emptyDir: {}}], extraVolumeMounts: [{name: extra, mountPath: /extra}], service: {type: NodePort, annotations: {a: b}}, dnsService: {clusterIP: 10.0.0.53}}`

// objectsOf returns the StatefulSet and the Services that an installation creates.
func objectsOf(t *testing.T, values string) (set *appsv1.StatefulSet, services map[string]*corev1.Service) {
	t.Helper()
	objects, err := render(values)
	if err != nil {
		t.Fatal(err)
	}
	services = map[string]*corev1.Service{}
	for _, o := range objects {
		switch o := o.(type) {
		case *appsv1.StatefulSet:
			set = o
		case *corev1.Service:
			services[o.Name] = o
		}
	}
	return set, services
}

func TestUsualValuesReachTheObjects(t *testing.T) {
	set, services := objectsOf(t, usual)
	pod := set.Spec.Template.Spec
	c, spread := pod.Containers[0], pod.TopologySpreadConstraints[0]
	labels, client := set.Spec.Template.Labels, services["shop-store"]
	for want, got := range map[string][]any{
		"[a b store]":                  {labels["team"], labels["tier"], labels["app.kubernetes.io/name"]},
		"[high members true]":          {pod.PriorityClassName, pod.ServiceAccountName, pod.Affinity != nil},
		"[rack DoNotSchedule 1 store]": {spread.TopologyKey, spread.WhenUnsatisfiable, spread.MaxSkew, spread.LabelSelector.MatchLabels["app.kubernetes.io/name"]},
		"[<nil> 7 true]":               {pod.SecurityContext.RunAsUser, *pod.SecurityContext.FSGroup, *pod.SecurityContext.RunAsNonRoot},
		"[false false]":                {*c.SecurityContext.ReadOnlyRootFilesystem, *c.SecurityContext.AllowPrivilegeEscalation},
		"[GOGC extra /extra]":          {c.Env[len(c.Env)-1].Name, pod.Volumes[1].Name, c.VolumeMounts[2].MountPath},
		"[NodePort b 10.0.0.53]":       {client.Spec.Type, client.Annotations["a"], services["shop-store-dns"].Spec.ClusterIP},
	} {
		if fmt.Sprint(got) != want {
			t.Errorf("got %v, want %s", got, want)
		}
	}
}

func TestScalingAndRecoveryLeaveThePodsUnchanged(t *testing.T) {
	want, _ := objectsOf(t, "")
	for _, values := range []string{"replicas: 0", "replicas: 5", "replicas: 7", "recovery: {cluster: ab12, member: muster-1, from: /var/lib/muster/restored}"} {
		if got, _ := objectsOf(t, values); !reflect.DeepEqual(got.Spec.Template, want.Spec.Template) {
			t.Errorf("%s would restart the pods", values)
		}
	}
}

func TestTwoAliasesShareNoPods(t *testing.T) {
	parent := &chartv2.Chart{Metadata: &chartv2.Metadata{APIVersion: "v2", Name: "shop", Version: "1.0.0"}}
	for _, alias := range []string{"blue", "green"} {
		chart, err := loader.Load("../muster")
		if err != nil {
			t.Fatal(err)
		}
		chart.Metadata.Name = alias // as Helm applies an alias
		parent.AddDependency(chart)
	}
	for _, values := range []string{"", "{blue: {nameOverride: a, fullnameOverride: b}, green: {nameOverride: a}}"} {
		if _, err := renderChart(engine.Engine{}, parent, values); err == nil || !strings.Contains(err.Error(), "another nameOverride") {
			t.Errorf("%q: %v", values, err)
		}
	}
	for _, override := range []string{"nameOverride", "fullnameOverride"} {
		objects, err := renderChart(engine.Engine{}, parent, fmt.Sprintf("{blue: {%s: a}, green: {%[1]s: b}}", override))
		selectors := map[string]bool{}
		for _, o := range objects {
			if service, ok := o.(*corev1.Service); ok {
				selectors[fmt.Sprint(service.Spec.Selector)] = true
			}
		}
		if len(selectors) != 2 {
			t.Errorf("%s: the Services select %v; %v", override, selectors, err)
		}
	}
}

func TestMembersHaveDefaultRequestsOnlyWithoutResources(t *testing.T) {
	for _, c := range []struct{ values, want string }{
		{"", "100m 256Mi"},
		{"resources: null", "100m 256Mi"},
		{"resources: {requests: {cpu: 2}}", "2 0"},
		{"resources: {limits: {memory: 200Mi}}", "0 0"}, // a request above the limit would be invalid
	} {
		set, _ := objectsOf(t, c.values)
		requests := set.Spec.Template.Spec.Containers[0].Resources.Requests
		if got := fmt.Sprint(requests.Cpu(), requests.Memory()); got != c.want {
			t.Errorf("%q: got %s, want %s", c.values, got, c.want)
		}
	}
}
