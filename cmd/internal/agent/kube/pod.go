package kube

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/source"
)

const (
	gateCondition = "muster/registered"
	conditionTrue = "True"
	// maxPodServices keeps a few pods from using up maxServices.
	maxPodServices = 8
)

// A pod holds the fields of a Kubernetes pod that the source needs. It is immutable once it is
// shared.
type pod struct {
	Metadata metadata
	Spec     struct {
		RestartPolicy  string
		ReadinessGates []readinessGate
	}
	Status struct {
		Phase, PodIP      string
		Conditions        []condition
		ContainerStatuses []containerStatus // without init containers and native sidecars
	}

	// PassedGates lists the gates of other controllers that have been true at some time. It is not
	// a field of Kubernetes.
	PassedGates []string `json:",omitempty"`
}

type metadata struct {
	Namespace, Name, UID, ResourceVersion string
	CreationTimestamp, DeletionTimestamp  string
	Annotations                           annotations
}

type readinessGate struct{ ConditionType string }

type condition struct{ Type, Status string }

type containerStatus struct {
	State struct{ Terminated *struct{ ExitCode int } }
}

// annotations holds only Muster's annotations, because the others may be large or confidential.
type annotations map[string]string

func (a *annotations) UnmarshalJSON(data []byte) error {
	err := json.Unmarshal(data, (*map[string]string)(a))
	maps.DeleteFunc(*a, func(key, _ string) bool { return !strings.HasPrefix(key, "muster.") })
	return err
}

func (p *pod) String() string { return "pod " + p.Metadata.Namespace + "/" + p.Metadata.Name }

func (p *pod) hasCondition(name string) bool {
	return slices.Contains(p.Status.Conditions, condition{name, conditionTrue})
}

// notePassedGates sets PassedGates, given the pod's previous version or nil.
func (p *pod) notePassedGates(previous *pod) {
	p.PassedGates = nil
	for _, gate := range p.Spec.ReadinessGates {
		name := gate.ConditionType
		// A state file that release 0.7.0 stored has only the conditions.
		before := previous != nil && (slices.Contains(previous.PassedGates, name) || previous.hasCondition(name))
		if name != gateCondition && (before || p.hasCondition(name)) {
			p.PassedGates = append(p.PassedGates, name)
		}
	}
}

// whyUnready returns why Kubernetes keeps traffic from the pod, or "". It ignores the condition Ready,
// which waits for Muster's gate, and any gate that has never been true, which may wait for Muster too.
func (p *pod) whyUnready() string {
	if !p.hasCondition("ContainersReady") {
		return containersUnready
	}
	for _, name := range p.PassedGates {
		if !p.hasCondition(name) {
			return "the pod's readiness gate " + name + " is no longer true"
		}
	}
	return ""
}

func (p *pod) isTerminating() bool { return p.Metadata.DeletionTimestamp != "" }

// isActive reports whether the pod has instances. A finished pod still shows its former address.
func (p *pod) isActive() bool {
	return p.Status.PodIP != "" && !p.hasFinished() && !p.isCompleting()
}

func (p *pod) hasFinished() bool { return p.Status.Phase == "Succeeded" || p.Status.Phase == "Failed" }

// isCompleting reports whether a container has succeeded and will not restart. Such a pod is never
// ready again, but keeps the phase Running until its other containers and sidecars have ended.
func (p *pod) isCompleting() bool {
	if p.hasFinished() || (p.Spec.RestartPolicy != "Never" && p.Spec.RestartPolicy != "OnFailure") {
		return false
	}
	return slices.ContainsFunc(p.Status.ContainerStatuses, func(c containerStatus) bool {
		return c.State.Terminated != nil && c.State.Terminated.ExitCode == 0
	})
}

func (p *pod) hasCrashed() bool { return p.Status.Phase == "Failed" && !p.isTerminating() }

func (p *pod) awaitsGate() bool {
	return slices.Contains(p.Spec.ReadinessGates, readinessGate{gateCondition}) && !p.hasCondition(gateCondition)
}

// instanceID begins the IDs of the pod's instances. The UID keeps a StatefulSet's new pod from
// inheriting the health of its predecessor.
func (p *pod) instanceID() string { return fmt.Sprintf("%s-%.8s", p.Metadata.Name, p.Metadata.UID) }

// services returns the services that the given annotations define for p.
func (p *pod) services(given annotations, cfg *Config) ([]registrar.ServiceConfig, error) {
	var file []byte
	workers := 0
	for key, value := range given {
		file = fmt.Appendf(file, "%s=%q\n", key, value)
		if strings.HasSuffix(key, ".port") && value == "none" {
			workers++
		}
	}
	// The sidecar's parser derives the IDs from POD_NAMESPACE.
	env := map[string]string{"POD_NAME": p.Metadata.Name, "POD_NAMESPACE": p.instanceID(), "POD_IP": p.Status.PodIP}
	services, err := source.Pod(file, func(name string) string { return env[name] })
	if err != nil {
		return nil, err
	}
	if len(services) > maxPodServices {
		return nil, fmt.Errorf("%d services are defined: use at most %d", len(services), maxPodServices)
	}

	for i := range services {
		s := &services[i]
		if len(s.Ports) == 0 {
			workers--
		}
		if s.Name == "" || workers < 0 {
			return nil, errors.New(`a service needs muster.name and muster.port, which may be "none"`)
		}
		if err := p.confine(s, cfg); err != nil {
			return nil, fmt.Errorf("service %.80q: %w", s.Name, err)
		}
		s.Checks, s.Draining = append(s.Checks, p.checks(s.Ports)...), p.isTerminating()
	}
	return services, nil
}

// confine ties a service to its pod. The parser and [registrar.TrustNone] already rule out
// commands, files and other addresses.
func (p *pod) confine(s *registrar.ServiceConfig, cfg *Config) error {
	own := p.Metadata.Namespace
	s.NS = strings.ToLower(cmp.Or(s.NS, own))
	s.Meta["k8s_pod"], s.Meta["k8s_namespace"], s.Meta["k8s_node"] = p.Metadata.Name, own, cfg.Node

	switch grant := own + ":" + s.NS; {
	case strings.Contains(s.Name, "."): // the registrar would map web.shop to a name that nobody looks up
		return errors.New("muster.name contains a dot: omit the namespace, which is the pod's")
	case s.NS != own && !slices.Contains(cfg.AllowNS, grant):
		return fmt.Errorf("muster.ns is not the pod's namespace: remove it, or give the agents "+
			"--kubernetes-allow-ns %.130q (agents.allowNamespaces in the chart)", grant)
	case !strings.HasPrefix(s.ID, p.instanceID()):
		return errors.New("a pod cannot choose its instance ID: remove muster.id")
	case slices.ContainsFunc(s.Checks, func(c registrar.CheckConfig) bool { return c.Alias != "" || c.TTL != 0 }):
		return errors.New("a pod cannot have alias or ttl checks: use a readiness probe")
	}
	return nil
}

// checks returns the checks of the pod's readiness and of its TCP ports. Readiness alone freezes
// without the API server, and lags when the kubelet evicts a pod.
func (p *pod) checks(ports map[string]registrar.Port) []registrar.CheckConfig {
	checks := []registrar.CheckConfig{
		{ID: "readiness", Container: p.Metadata.UID, Interval: registry.DefaultCheckInterval},
	}
	for _, name := range slices.Sorted(maps.Keys(ports)) {
		number := fmt.Sprint(ports[name].Number)
		c := registrar.CheckConfig{ID: "port-" + number, TCP: net.JoinHostPort(p.Status.PodIP, number)}
		if ports[name].Proto == "tcp" && !slices.Contains(checks, c) {
			checks = append(checks, c)
		}
	}
	return checks
}
