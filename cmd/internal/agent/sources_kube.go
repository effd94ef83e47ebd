package agent

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"

	"github.com/musterhq/muster/cmd/internal/agent/kube"
	"github.com/musterhq/muster/internal/identity/enroll"
)

const serviceAccountDir = "/var/run/secrets/kubernetes.io/serviceaccount"

// kubePart registers the pods of the Kubernetes node on which the agent runs.
type kubePart struct {
	on  bool
	cfg kube.Config
}

// isKubernetesNode reports whether the agent registers the pods of its node.
func isKubernetesNode(c *settings) bool {
	return slices.ContainsFunc(c.parts, func(p part) bool {
		pods, ok := p.(*kubePart)
		return ok && pods.on
	})
}

func (p *kubePart) declare(s *schema) {
	s.flags.BoolVar(&p.on, "kubernetes", false,
		"register the pods with the label muster.enable=true on the Kubernetes node NODE_NAME, from a DaemonSet")
	s.flags.StringSliceVar(&p.cfg.AllowNS, "kubernetes-allow-ns", nil,
		"FROM:TO lets the pods of the Kubernetes namespace FROM set muster.ns to TO; may be repeated")
}

func (p *kubePart) validate(c *settings) error {
	for _, grant := range p.cfg.AllowNS {
		if from, to, _ := strings.Cut(grant, ":"); !enroll.IsNodeName(from) || !enroll.IsNodeName(to) {
			return fmt.Errorf("--kubernetes-allow-ns %q: specify two namespaces, such as shop:default", grant)
		}
	}
	usesDocker := slices.ContainsFunc(c.parts, func(p part) bool {
		containers, ok := p.(*dockerPart)
		return ok && containers.host() != ""
	})
	host, port := os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT")
	p.cfg.Server, p.cfg.Node = net.JoinHostPort(host, port), os.Getenv("NODE_NAME")

	switch {
	case !p.on && len(p.cfg.AllowNS) > 0:
		return errors.New("--kubernetes-allow-ns needs --kubernetes")
	case !p.on:
	case usesDocker || isSidecar(c):
		return errors.New("--kubernetes cannot be combined with --docker or --kubernetes-annotations")
	case !slices.ContainsFunc(c.parts, recordsHost):
		return errors.New("--kubernetes needs --host-record, so that a lost node's pods expire with its lease")
	case host == "" || port == "":
		return errors.New("--kubernetes needs KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT: run it in a pod")
	case p.cfg.Node == "":
		return errors.New("--kubernetes needs the variable NODE_NAME: set it from spec.nodeName")
	}
	return nil
}

func recordsHost(p part) bool {
	host, ok := p.(*hostPart)
	return ok && host.on
}

func (p *kubePart) start(ctx context.Context, a *agent) error {
	if !p.on {
		return a.registrar.Set(kube.Name, nil)
	}
	cfg := p.cfg
	cfg.AccountDir, cfg.StateFile = serviceAccountDir, a.cfg.path("pod-services.json")
	cfg.Registrar, cfg.Client, cfg.Logger = a.registrar, a.client, a.log
	pods, err := kube.New(cfg)
	if err != nil {
		return fmt.Errorf("--kubernetes: %w", err)
	}

	contact := new(firstContact)
	a.spawn(ctx, func(ctx context.Context) error {
		contact.await(ctx, a.client, a.cfg.node)
		return nil
	})
	a.spawn(ctx, pods.Run)
	a.report(func() partStatus {
		s := pods.Status()
		out := partStatus{Name: kube.Name, Problems: s.Problems}
		out.Summary = fmt.Sprintf("services from the pods of %s: %d", cfg.Node, s.Instances)
		if s.APIError != nil {
			out.addProblemFrom(causeConnection, false, "Kubernetes API server at %s: %v", cfg.Server, s.APIError)
		}
		contact.addTo(&out)
		if !s.Listed {
			out.Unready = "the node's pods have not been listed yet"
		}
		return out
	})
	return nil
}
