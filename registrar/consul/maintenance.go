package consul

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/files/statefile"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/internal/consulview"
	"github.com/musterhq/muster/sdk"
)

// maintenance serves /v1/agent/service/maintenance.
func (a *API) maintenance(r *request) error {
	enable, err := r.flag("enable")
	if err != nil || !r.query.Has("enable") {
		return badRequest("Missing value for enable: add ?enable=true or ?enable=false")
	}
	return a.setServiceMaintenance(r, r.name, enable, r.query.Get("reason"))
}

func (a *API) setServiceMaintenance(r *request, id string, enable bool, reason string) (err error) {
	reason = probe.Clip(reason, registry.MaxText)
	local := a.local(r)
	k := slices.IndexFunc(local, func(s registrar.Service) bool { return consulview.ServiceID(&s.Instance) == id })

	if k < 0 || (*a.registrations.table.Load())[keyOf(&local[k])] != nil {
		err = a.editKnown(r, id, definitions{}, func(reg registration) *registration {
			reg.Maintenance, reg.Reason = enable, reason
			return &reg
		})
	} else {
		err = a.pause(r, &local[k], enable, reason)
	}
	if errors.Is(err, sdk.ErrPermissionDenied) {
		return statusError(http.StatusForbidden, "Permission denied: the caller must be allowed to register the "+
			"service: run 'muster ctl role set ROLE --keep --for app --services NAME'")
	}
	if err != nil {
		return err
	}
	return a.takeOver(r, r.namespace(), consuldef.Subject{Kind: consuldef.KindMaintenance, Service: id})
}

// pause begins or ends the maintenance of a service that another source defines.
func (a *API) pause(r *request, s *registrar.Service, enable bool, reason string) error {
	ref := s.Instance.Ref()
	if err := a.mayChange(r, ref); err != nil {
		return err
	}

	err := a.paused.change(func(services map[string]pausedService) {
		delete(services, ref.String())
		if enable {
			services[ref.String()] = pausedService{ref, s.Instance.Source, cmp.Or(reason, noReason)}
		}
	})
	if err == nil {
		a.awaitDefined(r.Context(), ref)
	}
	return err
}

// A pausedService is a service of another source that a client has put in maintenance.
type pausedService struct {
	Ref    registry.Ref `json:"ref"`
	Source string       `json:"source"`
	Reason string       `json:"reason"`
}

// pausedServices keeps such services in a file and in the registrar.
type pausedServices struct {
	registrar *registrar.Registrar
	file      statefile.Table[pausedService]

	mu       sync.Mutex               // serializes changes
	services map[string]pausedService // by Ref
}

func (p *pausedServices) load(cfg Config) error {
	p.registrar = cfg.Registrar
	p.file.Field = "services"
	cfg.placeFile(&p.file.File, "consul-maintenance.json", "some services may have left their maintenance")
	return p.apply(p.file.Load())
}

func (p *pausedServices) apply(services map[string]pausedService) error {
	p.services = services
	reasons := map[registry.Ref]string{}
	for _, s := range services {
		reasons[s.Ref] = s.Reason
	}
	return p.registrar.SetMaintenance(reasons)
}

func (p *pausedServices) change(edit func(map[string]pausedService)) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	next := maps.Clone(p.services)
	edit(next)
	if maps.Equal(next, p.services) {
		return nil
	}

	if err := p.file.Save(next); err != nil {
		return fmt.Errorf("the agent cannot save the maintenance: %w", err)
	}
	return p.apply(next)
}

// reap ends the maintenance of the services that are no longer defined, as Consul does.
func (p *pausedServices) reap(ctx context.Context) {
	for retry.Sleep(ctx, reapEvery) {
		_ = p.change(p.dropUndefined) // the file logs its failures
	}
}

func (p *pausedServices) dropUndefined(services map[string]pausedService) {
	gone := maps.Clone(services)
	maps.DeleteFunc(gone, func(_ string, s pausedService) bool { return p.registrar.Awaits(s.Source) })
	if len(gone) == 0 {
		return
	}

	for _, s := range p.registrar.Services() {
		if s.Source != Source { // a registration has its own maintenance
			delete(gone, s.Instance.Ref().String())
		}
	}
	for key := range gone {
		delete(services, key)
	}
}
