package kube

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

const (
	webAnnotations = "name=web port=80"
	otherGate      = "example.com/serving"
)

// A change modifies a pod that is being built.
type change func(*pod)

// newPod returns a ready pod of the service web.shop, after the given changes.
func newPod(name string, changes ...change) *pod {
	p := &pod{Metadata: metadata{Namespace: "shop", Name: name, UID: name + "0123456789"}}
	p.Spec.RestartPolicy, p.Status.Phase, p.Status.PodIP = "Always", "Running", "10.0.0.1"
	p.Status.Conditions = []condition{{"ContainersReady", conditionTrue}}
	annotated(webAnnotations)(p)
	for _, apply := range changes {
		apply(p)
	}
	return p
}

// annotated replaces the annotations with pairs such as "name=web", which lack the prefix.
func annotated(pairs string) change {
	return func(p *pod) {
		p.Metadata.Annotations = annotations{}
		for pair := range strings.FieldsSeq(pairs) {
			key, value, _ := strings.Cut(pair, "=")
			p.Metadata.Annotations["muster."+key] = value
		}
	}
}

// gated adds a readiness gate, and its condition unless status is empty.
func gated(name, status string) change {
	return func(p *pod) {
		p.Spec.ReadinessGates = append(p.Spec.ReadinessGates, readinessGate{name})
		if status != "" {
			p.Status.Conditions = append(p.Status.Conditions, condition{name, status})
		}
	}
}

func inPhase(phase string) change { return func(p *pod) { p.Status.Phase = phase } }

func unready(p *pod)     { p.Status.Conditions[0].Status = "False" }
func terminating(p *pod) { p.Metadata.DeletionTimestamp = "2026-01-01T00:00:00Z" }

// completing makes p a Job's pod whose container has succeeded.
func completing(p *pod) {
	var c containerStatus
	c.State.Terminated = new(struct{ ExitCode int })
	p.Spec.RestartPolicy, p.Status.ContainerStatuses = "Never", []containerStatus{c}
	unready(p)
}

func TestAnnotationsDefineServicesWithinThePodsRights(t *testing.T) {
	var nine string
	for i := range maxPodServices + 1 {
		nine += fmt.Sprintf("s%d.port=80 ", i)
	}
	cfg := &Config{Node: "n1", AllowNS: []string{"shop:shared", "bank:shop", "other:bank"}}

	for _, c := range []struct{ annotations, want, wantErr string }{
		{annotations: webAnnotations, want: "web.shop readiness port-80"},
		{annotations: "name=web port=none", want: "web.shop readiness"},
		{annotations: "name=web port=53/udp", want: "web.shop readiness"},
		{annotations: "a.port=80 b.port=none", want: "a.shop readiness port-80 b.shop readiness"},
		{annotations: webAnnotations + " enable=false"},
		{annotations: webAnnotations + " ns=shop", want: "web.shop readiness port-80"},
		{annotations: webAnnotations + " ns=Shop", want: "web.shop readiness port-80"},
		{annotations: webAnnotations + " ns=shared", want: "web.shared readiness port-80"},
		{annotations: webAnnotations + " ns=bank", wantErr: `--kubernetes-allow-ns "shop:bank"`},
		{annotations: "a.port=80 b.port=81 b.ns=bank", wantErr: `--kubernetes-allow-ns "shop:bank"`},
		{annotations: "", wantErr: "no muster.* annotations"},
		{annotations: "name=web", wantErr: "needs muster.name and muster.port"},
		{annotations: "port=80", wantErr: "needs muster.name and muster.port"},
		{annotations: "name=web.shop port=80", wantErr: "contains a dot"},
		{annotations: webAnnotations + " id=other", wantErr: "remove muster.id"},
		{annotations: webAnnotations + " check.ttl=1m", wantErr: "ttl checks"},
		{annotations: webAnnotations + " check.alias=web.bank", wantErr: "alias"},
		{annotations: nine, wantErr: "use at most 8"},
	} {
		p := newPod("a", annotated(c.annotations))
		services, err := p.services(p.Metadata.Annotations, cfg)
		var got []string
		for _, s := range services {
			got = append(got, s.Name+"."+s.NS)
			for _, check := range s.Checks {
				got = append(got, check.ID)
			}
		}
		if strings.Join(got, " ") != c.want || (err == nil) != (c.wantErr == "") ||
			!strings.Contains(fmt.Sprint(err), c.wantErr) {
			t.Errorf("%q: got %q, %v; want %q, %q", c.annotations, got, err, c.want, c.wantErr)
		}
	}
}

func TestAnnotationsCannotForgeThePodsIdentity(t *testing.T) {
	p := newPod("a", annotated(webAnnotations+" meta.k8s_pod=b meta.k8s_namespace=bank meta.k8s_node=n2"))
	services, err := p.services(p.Metadata.Annotations, &Config{Node: "n1"})
	if err != nil {
		t.Fatal(err)
	}
	const want = "a-a0123456 10.0.0.1 map[k8s_namespace:shop k8s_node:n1 k8s_pod:a]"
	if got := fmt.Sprintf("%s %s %v", services[0].ID, services[0].Addr, services[0].Meta); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestAnotherGateCountsOnceItHasBeenTrue(t *testing.T) {
	for _, c := range []struct {
		gate     string
		statuses []string
		held     bool
	}{
		{otherGate, []string{""}, false},
		{otherGate, []string{"", "False", "False"}, false},
		{otherGate, []string{"False", "True"}, false},
		{otherGate, []string{"True", "False"}, true},
		{otherGate, []string{"True", "False", "False"}, true},
		{otherGate, []string{"True", "Unknown"}, true},
		{otherGate, []string{"True", ""}, true},
		{otherGate, []string{"True", "False", "True"}, false},
		{gateCondition, []string{"True", "False"}, false},
	} {
		var p *pod
		for _, status := range c.statuses {
			next := newPod("a", gated(c.gate, status))
			next.notePassedGates(p)
			p = next
		}
		if got := p.whyUnready(); (got != "") != c.held || strings.Contains(got, c.gate) != c.held {
			t.Errorf("%s is %q: got %q, want held %t", c.gate, c.statuses, got, c.held)
		}
	}
}

func TestAPodIsInactiveOnceAContainerHasSucceededForGood(t *testing.T) {
	const (
		running   = `{"state": {"running": {}}}`
		succeeded = `{"state": {"terminated": {"exitCode": 0}}}`
		failed    = `{"state": {"terminated": {"exitCode": 1}}}`
		restarted = `{"state": {"running": {}}, "lastState": {"terminated": {"exitCode": 0}}}`
	)
	for _, c := range []struct {
		policy, init, containers string
		active                   bool
	}{
		{"Never", "", "", true},
		{"Never", succeeded, running, true},
		{"Never", running, failed, true},
		{"Never", running, succeeded, false},
		{"Never", "", running + "," + succeeded, false},
		{"OnFailure", "", failed, true},
		{"OnFailure", "", restarted, true},
		{"OnFailure", running, succeeded, false},
		{"Always", "", succeeded, true},
	} {
		text := fmt.Sprintf(`{"spec": {"restartPolicy": %q}, "status": {"phase": "Running", "podIP": "10.0.0.1",
			"initContainerStatuses": [%s], "containerStatuses": [%s]}}`, c.policy, c.init, c.containers)
		var p pod
		if err := json.Unmarshal([]byte(text), &p); err != nil || p.isActive() != c.active {
			t.Errorf("%s: got %t, %v; want %t", text, p.isActive(), err, c.active)
		}
	}
}

func TestOnlyMustersAnnotationsAreKept(t *testing.T) {
	var got annotations
	err := json.Unmarshal([]byte(`{"muster.name": "web", "password": "secret"}`), &got)
	if err != nil || len(got) != 1 || got["muster.name"] != "web" {
		t.Errorf("got %v, %v; want only muster.name", got, err)
	}
}
