package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/source"
)

// A source is a place where services are defined, such as the command line or a directory. A
// disabled source still sets an empty list of services, which removes any services that an earlier
// process registered from it.

// reportSource adds a source to `muster agent status`.
func (a *agent) reportSource(name, from string, problems func() []string) {
	summarize := func() string {
		own := slices.DeleteFunc(a.registrar.Services(), func(s registrar.Service) bool { return s.Source != name })
		return fmt.Sprintf("services from %s: %d", from, len(own))
	}
	a.report(func() partStatus { return partStatus{Name: name, Problems: problems(), summarize: summarize} })
}

// flagsPart registers the services of the command line.
type flagsPart struct {
	given    []string
	services []registrar.ServiceConfig
	agent    *agent
}

func (p *flagsPart) declare(s *schema) {
	s.flags.StringArrayVar(&p.given, "service", nil,
		"register a service: NAME:PORT (tcp check), NAME:PORT/PATH (http check), NAME (no port) or '{name: web, …}'; may be repeated")
}

func (p *flagsPart) validate(*settings) error {
	p.services = nil
	for _, text := range p.given {
		s, err := source.ParseFlag(text)
		if err != nil {
			return fmt.Errorf("--service %q: %w", redact.Text(text), err)
		}
		p.services = append(p.services, s)
	}
	return nil
}

func (p *flagsPart) start(_ context.Context, a *agent) error {
	p.agent = a
	return p.register()
}

const flagsSource = "flags"

// register registers the services that no other source defines.
func (p *flagsPart) register() error {
	services := slices.DeleteFunc(slices.Clone(p.services), func(s registrar.ServiceConfig) bool {
		_, err := p.agent.registrar.Vet(flagsSource, s)
		duplicate := errors.Is(err, registrar.ErrDuplicate)
		if duplicate {
			p.agent.log.Warn("--service is ignored", "reason", err)
		}
		return duplicate
	})
	if err := p.agent.registrar.Set(flagsSource, services); err != nil {
		return fmt.Errorf("--service: %w", err)
	}
	return nil
}

// reload registers any command-line services that the configuration file no longer overrides.
func (p *flagsPart) reload(part) (func(), error) {
	return func() {
		if err := p.register(); err != nil {
			p.agent.notApplied(err)
		}
	}, nil
}

// dirPart registers the services defined by the files in a directory.
type dirPart struct {
	path  string
	dir   *source.Dir
	agent *agent
	// knownBad lists the files that have never loaded successfully. It is computed at startup and
	// after each applied reload.
	knownBad []*fs.PathError
}

// neverLoaded returns the files in an error from Dir.Check that have never loaded successfully.
func neverLoaded(err error) (files []*fs.PathError) {
	var joined interface{ Unwrap() []error }
	if !errors.As(err, &joined) {
		return nil
	}
	for _, err := range joined.Unwrap() {
		if file, ok := errors.AsType[*fs.PathError](err); ok && file.Op == "load" {
			files = append(files, file)
		}
	}
	return files
}

func (p *dirPart) declare(s *schema) {
	s.flags.StringVar(&p.path, "services-dir", "", "register the services in this directory's *.yaml files and Consul's *.json and *.hcl files, such as /etc/muster/conf.d")
}

func (p *dirPart) validate(*settings) error {
	if _, err := os.ReadDir(p.path); err != nil && p.path != "" {
		return fmt.Errorf("--services-dir: %w", err)
	}
	return nil
}

func (p *dirPart) start(ctx context.Context, a *agent) error {
	if p.path == "" {
		return a.registrar.Set(source.DirName, nil)
	}
	p.agent = a
	p.dir = source.ResumeDir(p.path, a.cfg.path("services-dir.json"), a.registrar, a.log)
	p.knownBad = neverLoaded(p.dir.Check())
	// Reload once more after all parts have started. An instance defined in this directory may
	// still belong to a source that starts later. The directory can register the instance only
	// after that source has given it up.
	a.serving = append(a.serving, p.dir.Reload, a.registrar.Batch())
	a.spawn(ctx, p.dir.Run)
	a.reportSource(source.DirName, p.path, p.dir.Problems)
	a.spawn(ctx, p.warnOfSettings)
	a.report(p.settingsStatus)
	return nil
}

func (p *dirPart) reload(part) (func(), error) {
	if p.dir == nil {
		return nil, nil
	}
	return func() {
		p.dir.Reload()
		err := p.dir.Check()
		p.knownBad = neverLoaded(err)
		if err != nil {
			p.agent.notApplied(fmt.Errorf("--services-dir: %w", err))
		}
	}, nil
}

// podPart registers the services of the Kubernetes pod in which the agent is a sidecar.
type podPart struct {
	annotations string
	services    []registrar.ServiceConfig
	invalid     error // describes the services that are left out

	agent    *agent
	problems atomic.Pointer[[]string]
}

const podSource = "kubernetes"

// isSidecar reports whether the agent registers the pod that it runs in.
func isSidecar(c *settings) bool {
	return slices.ContainsFunc(c.parts, func(p part) bool {
		pod, ok := p.(*podPart)
		return ok && pod.annotations != ""
	})
}

// podNodeName returns a pod's name, mapped to a unique DNS label if it has dots or is too long.
func podNodeName(pod string) string {
	if len(pod) <= registry.MaxLabel && !strings.Contains(pod, ".") {
		return pod
	}
	return registry.Label(pod)
}

func (p *podPart) declare(s *schema) {
	s.flags.StringVar(&p.annotations, "kubernetes-annotations", "", "Kubernetes downward API file whose muster.* annotations describe the services of the agent's pod")
}

func (p *podPart) validate(*settings) error {
	if p.annotations == "" {
		return nil
	}
	data, err := os.ReadFile(p.annotations)
	if err == nil {
		p.services, err = source.Pod(data, os.Getenv)
	}
	p.invalid = err
	if err != nil && len(p.services) == 0 {
		return fmt.Errorf("--kubernetes-annotations: %w", err)
	}
	return nil
}

func (p *podPart) start(_ context.Context, a *agent) error {
	p.agent = a
	if p.annotations == "" {
		return a.registrar.Set(podSource, nil)
	}
	if accepted, err := p.register(p); accepted == 0 && err != nil && !errors.Is(err, registrar.ErrDuplicate) {
		return fmt.Errorf("--kubernetes-annotations: %w", err)
	}
	a.reportSource(podSource, p.annotations, func() []string { return *p.problems.Load() })
	return nil
}

// register registers the valid services in from.services. It returns the number of valid services,
// and the errors of the invalid ones.
func (p *podPart) register(from *podPart) (accepted int, err error) {
	var services []registrar.ServiceConfig
	seen, err := map[registry.Ref]bool{}, from.invalid
	for _, s := range from.services {
		switch ref, invalid := p.agent.registrar.Vet(podSource, s); {
		case invalid != nil:
			err = errors.Join(err, invalid)
		case seen[ref]:
			err = errors.Join(err, fmt.Errorf("%s is defined twice: set a unique muster.NAME.id annotation for each service", ref))
		default:
			seen[ref], services = true, append(services, s)
		}
	}
	var problems []string
	if err = errors.Join(err, p.agent.registrar.Set(podSource, services)); err != nil {
		problems = strings.Split(err.Error(), "\n")
		p.agent.log.Error("some of the pod's services are not registered", "error", err)
	}
	p.problems.Store(&problems)
	return len(services), err
}

func (p *podPart) reload(next part) (func(), error) {
	if p.annotations == "" {
		return nil, nil
	}
	return func() {
		if _, err := p.register(next.(*podPart)); err != nil {
			p.agent.notApplied(fmt.Errorf("--kubernetes-annotations: %w", err))
		}
	}, nil
}

// serviceAPIPart accepts service registrations on --http-listen and the socket.
type serviceAPIPart struct{ on bool }

func (p *serviceAPIPart) declare(s *schema) {
	s.flags.BoolVar(&p.on, "services-api", true, "let programs register services with checks at /v1/agent/services, "+
		"on --http-listen and the agent's socket")
}

func (p *serviceAPIPart) start(ctx context.Context, a *agent) error {
	if !p.on || a.router == nil {
		return a.registrar.Set(source.APIName, nil)
	}
	hasPort := slices.ContainsFunc(a.openListeners(), func(l listener) bool { return l.Flag == "http-listen" })
	api, err := source.OpenAPI(source.APIConfig{
		Registrar: a.registrar, Logger: a.log, File: a.cfg.path("api-services.json"), MayRead: a.callers.MayRead, MayWrite: a.mayRegister,
		// Without --http-listen, nobody could remove the services that were registered there.
		Restores: func(user string) bool {
			programs, _ := enroll.ParseLocalUser(user)
			return hasPort || programs.UnixUser != ""
		},
		Withdrawn: func(user, key string) (bool, bool) { return a.callers.IsWithdrawn(ctx, user, key) },
	})
	if err != nil {
		return err
	}
	a.spawn(ctx, api.Run)
	a.reportSource(source.APIName, "/v1/agent/services", api.Problems)
	return api.Mount(a.router.Mount)
}
