package consul

import (
	"cmp"
	"errors"
	"net/http"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/internal/consuljson"
	"github.com/musterhq/muster/registrar/internal/consulview"
)

// registered returns the registration behind a service of this host, an empty one if it has another source.
func (a *API) registered(s *registrar.Service) *registration {
	if reg := (*a.registrations.table.Load())[keyOf(s)]; reg != nil && s.Source == Source {
		return reg
	}
	return new(registration)
}

// definition finds a check by its stored id.
func (r registration) definition(stored string) consuljson.Check {
	for _, c := range r.Service.Checks {
		if consuljson.StoredID(r.Service.ID, c.CheckID) == stored {
			return c
		}
	}
	return consuljson.Check{}
}

func (a *API) localChecks(r *request) error {
	local, err := a.readable(r, discovery.Ref.InstanceKey, discovery.Ref.HealthKey)
	if err != nil {
		return err
	}
	var checks []consulview.Check
	for _, s := range local {
		e, reg := entryOf(&s), a.registered(&s)
		for _, running := range s.Checks {
			c, given := e.Check(running.Check.ID, running.State.Status, running.State.Output), reg.definition(running.Check.ID)
			c.CheckID, c.Name, c.Notes, c.Type = cmp.Or(given.CheckID, c.CheckID), cmp.Or(given.Name, c.Name), given.Notes, running.Check.Kind.String()
			if s.Source != Source {
				c.Output = "" // a command's output is for the agent's administrator
			}
			checks = append(checks, c)
		}
		if s.Status() == discovery.StatusDraining {
			checks = append(checks, e.Maintenance(reg.Reason))
		}
	}
	if checks, err = filtered(r, checks); err != nil {
		return err
	}
	out := map[string]consulview.Check{}
	for _, c := range checks {
		out[c.CheckID] = c
	}
	return r.reply(out)
}

// findCheck finds the check that the path names, by the id that it was defined with or the one that /v1/health shows.
func (a *API) findCheck(r *request) (service *registrar.Service, check registrar.ServiceCheck, err error) {
	found := 0
	for _, s := range a.local(r) {
		id := consulview.ServiceID(&s.Instance)
		for _, c := range s.Checks {
			if a.registered(&s).definition(c.Check.ID).CheckID == r.name {
				return &s, c, nil
			}
			if consuljson.CheckID(id, c.Check.ID) == r.name || s.Source != Source && consuljson.StoredID(id, r.name) == c.Check.ID {
				service, check, found = &s, c, found+1
			}
		}
	}
	switch found {
	case 0:
		err = refuse(http.StatusNotFound, "Unknown check ID %q: GET /v1/agent/checks lists this agent's checks", r.name)
	case 1:
	default:
		err = badRequest("%d services have a check %q: write service:SERVICE-ID:CHECK", found, r.name)
	}
	return service, check, err
}

func reporter(status discovery.Status) handler {
	return func(a *API, r *request) error { return a.report(r, status, r.query.Get("note")) }
}

func (a *API) updateCheck(r *request) error {
	var update struct{ Status, Output string }
	if err := r.decode(&update); err != nil {
		return err
	}
	status, known := consulview.ParseStatus(update.Status)
	if !known {
		return badRequest("Invalid check status %.64q: use passing, warning or critical", update.Status)
	}
	return a.report(r, status, update.Output)
}

func (a *API) report(r *request, status discovery.Status, output string) error {
	s, c, err := a.findCheck(r)
	if err != nil {
		return err
	}
	ref := s.Instance.Ref()
	if err := a.cfg.MayWrite(r.Context(), ref.HealthKey()); err != nil {
		return err
	}
	err = a.cfg.Registrar.Report(probe.Key{Instance: ref, Check: c.Check.ID}, status, output)
	if errors.Is(err, probe.ErrNotTTL) {
		return badRequest("CheckID %q does not have associated TTL", r.name)
	}
	if err == nil && status != c.State.Status {
		a.awaitStored(r.Context(), ref, func(i *catalog.InstanceView) bool {
			return i != nil && i.Health != nil && i.Health.Checks[c.Check.ID] == status
		})
	}
	return err
}

func (a *API) registerCheck(r *request) error {
	var c consuljson.Check
	if err := r.decode(&c); err != nil {
		return err
	}
	if c.ServiceID == "" {
		return badRequest("checks of a whole node are not supported: give a ServiceID")
	}
	return a.editKnown(r, c.ServiceID, func(reg registration) *registration {
		reg.Service = reg.Service.With(c)
		return &reg
	})
}

func (a *API) deregisterCheck(r *request) error {
	s, c, err := a.findCheck(r)
	if err != nil {
		return err
	}
	return a.editKnown(r, consulview.ServiceID(&s.Instance), func(reg registration) *registration {
		reg.Service = reg.Service.Without(reg.definition(c.Check.ID).CheckID)
		return &reg
	})
}
