package agent

import (
	"cmp"
	"context"
	"errors"

	"github.com/musterhq/muster/registrar"
)

// registrarPart keeps the host's services registered. Its sections are those of the registrar's own file.
type registrarPart struct {
	cfg   registrar.Config
	agent *agent
}

func (p *registrarPart) declare(s *schema) {
	s.section("node", &p.cfg.Node)
	s.section("drain", &p.cfg.Drain)
	s.section("api", &p.cfg.API)
	s.section("services", &p.cfg.Services)
	f := s.flags
	f.StringVar(&p.cfg.Node.Name, "node-name", "", "this host's name in the registry (default the first label of its host name)")
	f.StringVar(&p.cfg.Node.Addr, "node-addr", "", "address of this host's services: IP, host name, iface:NAME or cidr:PREFIX (default the one that reaches the cluster)")
	f.DurationVar(&p.cfg.Lease.TTL, "lease-ttl", registrar.DefaultTTL, "how long services stay registered after the agent stops")
	f.StringVar(&p.cfg.Lease.File, "lease-file", "", "file that passes the lease to the next process (default lease.json in --data-dir)")
	s.reloadable("node-addr")
}

func (p *registrarPart) validate(c *config) error {
	p.cfg.Store.Endpoints = c.access.Endpoints
	p.cfg.Lease.File = cmp.Or(p.cfg.Lease.File, c.path("lease.json"))
	if err := p.cfg.Normalize(); err != nil {
		return err
	}
	return p.cfg.Validate()
}

func (p *registrarPart) start(ctx context.Context, a *agent) (err error) {
	if a.registrar, err = registrar.Open(ctx, p.cfg, a.registrarOptions); err != nil {
		return err
	}
	p.agent = a
	// The services stay registered under the lease, which the next process takes over.
	a.onStop(func() error { a.registrar.Abandon(); return nil })
	return nil
}

func (p *registrarPart) reload(next part) (func(), error) {
	cfg, running := next.(*registrarPart).cfg, p.agent.registrar
	if cfg.Services == nil && len(running.Config().Services) > 0 { // the file may be half written
		return nil, errors.New("the file names no services: write services: [] to deregister all")
	}
	return func() {
		if err := running.Reload(cfg); err != nil {
			p.agent.log.Error("services not reloaded", "error", err)
		}
	}, nil
}
