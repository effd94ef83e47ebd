package consul

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/limit/fairshare"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/internal/consuljson"
	"github.com/musterhq/muster/registrar/internal/consulview"
	"github.com/musterhq/muster/sdk"
)

// registered returns the registration of a local service. The result is empty if the service was
// not registered through this API.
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
	local, err := a.readable(r, registry.Ref.InstanceKey, registry.Ref.HealthKey)
	if err != nil {
		return err
	}
	checks, err := a.localNodeChecks(r)
	if err != nil {
		return err
	}
	for _, s := range local {
		checks = append(checks, a.localEntry(r, &s).Checks...)
	}
	if checks, err = filtered(r, checks); err != nil {
		return err
	}
	out := map[string]consulview.Check{}
	for _, c := range checks {
		// Two services may use the same check ID, but only one check can be listed under that ID.
		// The other is listed under an ID that includes its service's ID. If the ID is the default
		// check ID of one of the services, that service's check keeps it. Otherwise the first check
		// keeps it.
		if other, taken := out[c.CheckID]; taken {
			if other.ServiceID != "" && isDefaultID(c.ServiceID, c.CheckID) {
				out[c.CheckID], c = c, other
			}
			c.CheckID = consuljson.CheckID(c.ServiceID, consuljson.StoredID(c.ServiceID, c.CheckID))
		}
		out[c.CheckID] = c
	}
	return r.reply(out)
}

// A match is a check whose ID matches the one in a request.
type match struct {
	service *registrar.Service
	check   registrar.ServiceCheck
	exact   bool // the check was registered with exactly the requested ID
}

// matches returns the checks whose ID is the one in the request path. The ID may be given either as
// it was registered or as /v1/health shows it.
func (a *API) matches(r *request) (found []match) {
	for _, s := range a.local(r) {
		id := consulview.ServiceID(&s.Instance)
		for _, c := range s.Checks {
			exact := a.registered(&s).definition(c.Check.ID).CheckID == r.name
			if !exact && s.Source != Source && isDefaultID(id, r.name) { // as for a container's check
				given, _ := consuldef.Decode(s.Instance.Consul)
				exact = given.Checks[c.Check.ID].ID == r.name
			}
			if exact || consuljson.CheckID(id, c.Check.ID) == r.name || s.Source != Source && consuljson.StoredID(id, r.name) == c.Check.ID {
				found = append(found, match{&s, c, exact})
			}
		}
	}
	return found
}

// findCheck returns the check that the request's path names. It considers only checks whose health
// the caller may write. If several match, it prefers the caller's own checks, followed by checks
// that no user registered. This keeps another user from hijacking a check ID.
func (a *API) findCheck(r *request) (service *registrar.Service, check registrar.ServiceCheck, err error) {
	found := a.matches(r)
	if len(found) == 0 {
		return nil, check, a.notFound(r, "Unknown check ID %q: GET /v1/agent/checks lists this agent's checks", r.name)
	}
	found = slices.DeleteFunc(found, func(m match) bool {
		denied := a.cfg.MayWrite(r.Context(), m.service.Instance.Ref().HealthKey())
		if denied != nil && (err == nil || errors.Is(err, sdk.ErrPermissionDenied)) {
			err = denied
		}
		return denied != nil
	})
	if len(found) == 0 {
		return nil, check, err
	}
	if len(found) > 1 {
		user := fairshare.User(r.Context())
		found = prefer(found, func(m match) bool {
			reg := a.registered(m.service)
			return m.service.Registrant == user || user != "" && reg.Definers[reg.definition(m.check.Check.ID).CheckID] == user
		})
		found = prefer(found, func(m match) bool { return m.service.Registrant == "" })
		found = prefer(found, func(m match) bool { return m.exact })
		found = prefer(found, func(m match) bool { return isDefaultID(consulview.ServiceID(&m.service.Instance), r.name) })
	}
	if len(found) > 1 {
		return nil, check, badRequest("%d services have a check %q: use the form service:SERVICE-ID:CHECK", len(found), r.name)
	}
	return found[0].service, found[0].check, nil
}

// prefer returns the elements of the slice for which the function wanted returns true. If there are
// none, it returns the whole slice.
func prefer(all []match, wanted func(match) bool) []match {
	if !slices.ContainsFunc(all, wanted) {
		return all
	}
	return slices.DeleteFunc(all, func(m match) bool { return !wanted(m) })
}

func reporter(status registry.Status) handler {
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

func (a *API) report(r *request, status registry.Status, output string) error {
	if handled, err := a.reportNodeCheck(r, status, output); handled {
		return err
	}
	s, c, err := a.findCheck(r)
	if err != nil {
		return err
	}
	ref := s.Instance.Ref()
	if err := a.takeOver(r, ref.NS, reportOf(s, c.Check.ID)); err != nil {
		return err
	}
	given, _ := consuldef.Decode(s.Instance.Consul)
	output = consulview.LimitOutput(output, given.Checks[c.Check.ID].MaxOutput)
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
		return a.registerNodeCheck(r, c)
	}
	if c.Namespace != "" {
		r.query.Set("ns", c.Namespace)
		c.Namespace = ""
	}
	defined := definitions{checks: []string{c.OwnID()}}
	return a.editKnown(r, c.ServiceID, defined, func(reg registration) *registration {
		reg.Service = reg.Service.With(c)
		return &reg
	})
}

func (a *API) deregisterCheck(r *request) error {
	if handled, err := a.deregisterNodeCheck(r); handled {
		return err
	}
	if id, ok := strings.CutPrefix(r.name, "_service_maintenance:"); ok && len(a.matches(r)) == 0 {
		return a.setServiceMaintenance(r, id, false, "")
	}
	s, c, err := a.findCheck(r)
	if err != nil {
		return err
	}
	id := consulview.ServiceID(&s.Instance)
	if s.Source != Source {
		return cmp.Or(a.mayChange(r, s.Instance.Ref()), errOtherSource(id, s.Source))
	}
	return a.editKnown(r, id, definitions{}, func(reg registration) *registration {
		reg.Service = reg.Service.Without(reg.definition(c.Check.ID).CheckID)
		return &reg
	})
}
