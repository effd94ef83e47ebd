package agent

import (
	"cmp"
	"context"
	"crypto/tls"
	"net/http"
	"strings"
	"sync"

	"github.com/musterhq/muster/cmd/internal/agent/authcache"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar/consul"
	"github.com/musterhq/muster/sdk"
)

// consulPart serves Consul's HTTP API.
type consulPart struct {
	listen  []string
	remote  remoteAccess
	changes changeQueue
}

// changeQueue holds the catalog's changes until their receiver exists.
type changeQueue struct {
	mu      sync.Mutex // guards the fields below, and orders the calls of deliver
	queued  []catalog.Change
	deliver func(catalog.Change)
}

func (q *changeQueue) add(change catalog.Change) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.deliver == nil {
		q.queued = append(q.queued, change)
		return
	}
	q.deliver(change)
}

// deliverTo passes the queued changes and all later ones to deliver.
func (q *changeQueue) deliverTo(deliver func(catalog.Change)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, change := range q.queued {
		deliver(change)
	}
	q.queued, q.deliver = nil, deliver
}

func (p *consulPart) declare(s *schema) {
	s.flags.StringSliceVar(&p.listen, "consul-listen", nil, "addresses on which to serve Consul's HTTP API: host:port (clients expect 127.0.0.1:8500) or unix:PATH; "+
		"an address other than loopback needs TLS and authentication, or --allow-insecure")
	p.remote.declare(s.flags)
}

func (p *consulPart) validate(c *settings) error { return p.remote.validate(c, p.listen) }

// prepare subscribes to changes before any part opens the catalog. The API must see the snapshot
// loaded from disk, to detect that the cluster was restored or replaced while the agent was
// stopped.
func (p *consulPart) prepare(_ context.Context, a *agent) error {
	if len(p.listen) > 0 {
		a.onChange(p.changes.add)
	}
	return nil
}

func (p *consulPart) start(ctx context.Context, a *agent) error {
	if len(p.listen) == 0 {
		// Remove any services that an earlier process registered through this API.
		return a.registrar.Set(consul.Source, nil)
	}
	services, err := a.catalog(ctx)
	if err != nil {
		return err
	}
	identify := func(q *http.Request, token string) context.Context {
		switch {
		case token != "":
			return a.callers.WithToken(q.Context(), token)
		case p.remote.getsDefaultUser(q):
			return a.callers.Identify(q)
		}
		return a.callers.IdentifyWithoutDefault(q)
	}
	secure, err := p.remote.serverTLS(ctx, a)
	if err != nil {
		return err
	}
	admitRemote := p.remote.admitter(a.callers, a.cfg.allowInsecure)
	api, err := consul.Open(ctx, consul.Config{
		Catalog: services, Registrar: a.registrar, Client: a.callers.Client,
		MayRead: a.mayReadOrCopy, MayWrite: a.mayRegisterOrCopy, MaintenanceClient: a.maintenanceClient,
		File: a.cfg.path("consul-services.json"), Hosts: a.cfg.callers.hosts, MaxStale: a.cfg.maxStale, Logger: a.log,
		Identify: identify, NodeName: a.cfg.givenNode, Reload: a.reloadForCaller,
		Admit: func(q *http.Request) (remote bool, err error) {
			if remote, err = admitRemote(q); err != nil {
				return remote, err
			}
			return remote, a.checkLending(q, consulLookups)
		},
		Revision: func(ctx context.Context) (int64, error) {
			r, err := a.client.Get(ctx, registry.Prefix, sdk.WithCountOnly())
			return r.Header.Revision, err
		},
	})
	if err != nil {
		return err
	}
	a.onStop(func() error { api.Close(); return nil })
	a.serveCopies(api)
	p.changes.deliverTo(api.Changed)
	a.reportSource(consul.Source, "Consul's API", api.Problems)
	p.remote.report(a, p.listen)
	for _, address := range p.listen {
		l, err := a.listen("consul-listen", strings.TrimPrefix(address, "https://"))
		if err != nil {
			return err
		}
		var config *tls.Config
		if p.remote.usesTLS(address) {
			config = secure
		}
		a.serveHTTPS(ctx, a.guardLending(l), config, identified{api, func(q *http.Request) context.Context {
			return identify(q, cmp.Or(q.URL.Query().Get("token"), q.Header.Get("X-Consul-Token")))
		}})
	}
	return nil
}

// maintenanceClient implements consul.Config.MaintenanceClient. The cluster tells a host's own
// maintenance from an operator's by its lease, which only the agent can get.
func (a *agent) maintenanceClient(ctx context.Context) *sdk.Client {
	if isCopy(ctx) || authcache.CallerOf(ctx).IsLocal() {
		return a.client
	}
	return a.callers.Client
}
