package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/musterhq/muster/registrar/source/docker"
)

const dockerSocket = "unix:///var/run/docker.sock"

// dockerPart registers containers by their labels.
type dockerPart struct {
	on  bool
	cfg docker.Config
}

func (p *dockerPart) declare(s *schema) {
	f := s.flags
	f.BoolVar(&p.on, "docker", false, "register Docker or Podman containers by their muster.* and SERVICE_* labels")
	f.StringVar(&p.cfg.Host, "docker-host", "", "the container engine's address: unix:///PATH, or tcp://HOST:PORT without TLS; implies --docker (default DOCKER_HOST, else "+dockerSocket+")")
	f.DurationVar(&p.cfg.Resync, "docker-resync", docker.DefaultResync, "how often to inspect all containers, in case events were lost")
	f.StringVar(&p.cfg.Network, "docker-network", "", "register the containers' addresses and ports on this network, instead of the host's address and the published ports")
	f.BoolVar(&p.cfg.All, "docker-all", false, "register the ports of containers without labels too")
}

// host returns the container engine's address, or "" if the part is disabled.
func (p *dockerPart) host() string {
	host := p.cfg.Host
	if p.on {
		host = cmp.Or(host, os.Getenv("DOCKER_HOST"), dockerSocket)
	}
	if strings.HasPrefix(host, "/") {
		return "unix://" + host
	}
	return host
}

func (p *dockerPart) validate(*settings) error {
	switch scheme, _, _ := strings.Cut(p.host(), "://"); {
	case p.host() == "":
		if p.cfg != (docker.Config{Resync: docker.DefaultResync}) {
			return errors.New("--docker-resync, --docker-network and --docker-all need a container engine: add --docker or --docker-host")
		}
	case scheme != "unix" && scheme != "tcp" && scheme != "npipe":
		return fmt.Errorf("--docker-host %q is not supported: use the form unix:///PATH or tcp://HOST:PORT", p.host())
	case p.cfg.Resync < time.Second:
		return fmt.Errorf("--docker-resync is %v: use at least 1s", p.cfg.Resync)
	}
	return nil
}

func (p *dockerPart) start(ctx context.Context, a *agent) error {
	cfg := p.cfg
	if cfg.Host = p.host(); cfg.Host == "" {
		return a.registrar.Set(docker.Name, nil)
	}
	containers, err := docker.New(cfg, a.registrar, a.log)
	if err != nil {
		return fmt.Errorf("--docker-host: %w", err)
	}
	a.spawn(ctx, containers.Run)
	a.reportSource(docker.Name, cfg.Host, containers.Problems)
	return nil
}
