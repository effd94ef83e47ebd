package agent

import (
	"context"
	"errors"

	"github.com/musterhq/muster/core/door"
	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/httpapi"
)

// httpPart serves the registry's HTTP API with the handler that members use.
type httpPart struct{ listen []string }

func (p *httpPart) declare(s *schema) {
	s.flags.StringSliceVar(&p.listen, "http-listen", nil, "serve the HTTP API here: a loopback host:port, unix:PATH, or several")
}

func (p *httpPart) validate(*config) (err error) {
	for _, address := range p.listen {
		err = errors.Join(err, checkLocal("http-listen", address))
	}
	return err
}

func (p *httpPart) start(ctx context.Context, a *agent) error {
	if len(p.listen) == 0 {
		return nil
	}
	services, err := a.catalog(ctx)
	if err != nil {
		return err
	}
	a.router = a.newRouter(append(door.Routes(), door.Route{Path: "/v1/agent", Access: door.Mounted, Body: 1 << 20}))
	api := httpapi.New(httpapi.Config{
		Source: services, Client: a.callers.client, Naming: discovery.Naming{Zone: a.cfg.zone}, Logger: a.log,
		Permit: a.callers.mayRead, Await: services.Await,
	})
	a.onChange(api.Changed)
	for _, address := range p.listen {
		l, err := a.listen("http-listen", address)
		if err != nil {
			return err
		}
		a.serveHTTP(ctx, l, a.router)
	}
	return api.Mount(a.router.Mount)
}
