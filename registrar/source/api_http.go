package source

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/client/httpstatus"
	"github.com/musterhq/muster/internal/limit/fairshare"
	"github.com/musterhq/muster/internal/protocol/relayed"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/internal/aliases"
	"github.com/musterhq/muster/sdk"
)

const (
	maxBody = 32 << 10
	// maxDiscard is how much of an oversized body is read before the error is sent.
	maxDiscard = 1 << 20
)

const (
	servicesPath = "/v1/agent/services"
	presencePath = servicePath + "/presence"
	servicePath  = servicesPath + "/{id}"
	checkPath    = servicePath + "/checks/{check}"
)

// A handler serves one request. It returns the value to send as the response body, or nil for an
// empty response.
type handler func(q *http.Request, body []byte) (any, error)

// Mount calls mount for each route, with a pattern in the syntax of http.ServeMux.
func (a *API) Mount(mount func(pattern string, h http.Handler) error) error {
	return errors.Join(
		mount("GET "+servicesPath, newRoute(a.list)),
		mount("PUT "+servicePath, newRoute(a.register)),
		mount("DELETE "+servicePath, newRoute(a.deregister)),
		mount("PUT "+checkPath, newRoute(a.report)),
		mount("GET "+presencePath, httpx.Route{Handler: httpx.Handler{HandlerFunc: a.hold}, Access: httpx.Delegated}),
	)
}

func newRoute(h handler) httpx.Route {
	return httpx.Route{Handler: httpx.Handler{HandlerFunc: h.serve}, Access: httpx.Delegated, Body: maxDiscard, Large: true}
}

func (h handler) serve(w http.ResponseWriter, q *http.Request) {
	var answer any
	body, err := httpx.ReadBody(http.MaxBytesReader(nil, q.Body, maxBody))
	switch {
	case err != nil:
		// Read the rest of the body. Closing a connection that has unread bytes resets it, and the
		// client would then miss the error response.
		_, _ = io.CopyN(io.Discard, q.Body, maxDiscard)
	case !utf8.Valid(body):
		err = httpx.Errorf(http.StatusBadRequest, "the body is not valid UTF-8: encode the JSON as UTF-8")
	case q.URL.RawQuery != "":
		err = httpx.Errorf(http.StatusBadRequest, "this route accepts no query parameters: put the settings in the body")
	default:
		answer, err = h(q, bytes.TrimSpace(body))
	}
	switch {
	case err != nil:
		text := cmp.Or(relayed.Admission(err), err.Error())
		httpx.WriteJSON(w, httpstatus.Of(err, statuses...), httpx.ErrorBody{Error: text})
	case answer == nil:
		w.WriteHeader(http.StatusNoContent)
	default:
		httpx.WriteJSON(w, http.StatusOK, answer)
	}
}

var statuses = []httpstatus.Rule{
	{Err: registrar.ErrForbidden, Status: http.StatusForbidden},
	{Err: registrar.ErrDuplicate, Status: http.StatusConflict},
	{Err: probe.ErrNotTTL, Status: http.StatusConflict},
	{Err: probe.ErrNoCheck, Status: http.StatusNotFound},
	{Err: registrar.ErrConfig, Status: http.StatusBadRequest},
	{Err: registry.ErrInvalid, Status: http.StatusBadRequest},
	// These writes are idempotent, and released clients retry on 503 but not on 504.
	{Err: sdk.ErrUnknownOutcome, Status: http.StatusServiceUnavailable},
}

// serviceInfo is a service in a response. It omits check output, which may be confidential.
type serviceInfo struct {
	ID        string            `json:"id"`
	Service   string            `json:"service"`
	Namespace string            `json:"namespace"`
	Instance  string            `json:"instance"`
	Source    string            `json:"source"`
	Status    string            `json:"status,omitempty"`
	Checks    map[string]string `json:"checks,omitempty"`
}

type hostServices struct {
	Services []serviceInfo `json:"services"`
}

type checkUpdate struct {
	Status string `json:"status,omitempty" doc:"passing (the default), warning or critical."`
	Output string `json:"output,omitempty"`
}

// localID returns the ID that identifies a service in request paths.
func localID(s registrar.Service) string { return cmp.Or(s.Instance.OriginalID, s.Instance.ID) }

func (a *API) list(q *http.Request, _ []byte) (any, error) {
	if err := a.cfg.MayRead(q.Context(), registry.Prefix); err != nil {
		return nil, err
	}
	all := []serviceInfo{}
	for _, s := range a.cfg.Registrar.Services() {
		d := serviceInfo{localID(s), s.Instance.Svc, s.Instance.NS, s.Instance.ID, s.Source, s.Status().String(), map[string]string{}}
		for _, c := range s.Checks {
			d.Checks[c.Check.ID] = c.State.Status.String()
		}
		all = append(all, d)
	}
	return hostServices{all}, nil
}

// permit checks that the caller could write the instance directly to the store, with the caller's
// own permissions.
func (a *API) permit(q *http.Request, ref registry.Ref) error {
	if err := a.cfg.MayWrite(q.Context(), ref.InstanceKey()); err != nil {
		return err
	}
	return a.cfg.MayWrite(q.Context(), ref.HealthKey())
}

func (a *API) register(q *http.Request, body []byte) (any, error) {
	if len(body) == 0 {
		return nil, httpx.Errorf(http.StatusBadRequest, `the body is empty: send the service, such as {"ports": {"http": 8080}}`)
	}
	e, err := a.parse(q.PathValue("id"), string(body))
	// Report a permission error in preference to ErrDuplicate, which would reveal that the instance
	// exists.
	if err == nil || errors.Is(err, registrar.ErrDuplicate) {
		err = cmp.Or(a.permit(q, e.ref), err)
	}
	if err == nil {
		err = a.claim(q, &e)
	}
	if err == nil {
		err = a.replace(q, &e)
	}
	return serviceInfo{ID: e.service.ID, Service: e.ref.Svc, Namespace: e.ref.NS, Instance: e.ref.ID, Source: APIName}, err
}

// claim records the caller as the user who registered e. It fails if another source has a service
// with the same ID and the caller may not change that service.
func (a *API) claim(q *http.Request, e *entry) error {
	services := a.cfg.Registrar.Services()
	isNew := !slices.ContainsFunc(services, func(s registrar.Service) bool { return s.Source == APIName && s.Instance.Ref() == e.ref })
	for _, s := range services {
		if isNew && s.Source != APIName && s.Instance.NS == e.ref.NS && localID(s) == e.service.ID {
			if err := a.permit(q, s.Instance.Ref()); err != nil {
				return fmt.Errorf("the id %.80q belongs to another service of this host: choose another id: %w", e.service.ID, err)
			}
		}
	}
	if e.user = fairshare.User(q.Context()); e.user != "" {
		return nil
	}
	for _, c := range e.service.Checks {
		if err := aliases.Permit(q.Context(), a.cfg.MayRead, c.Alias); err != nil {
			return err
		}
	}
	return nil
}

// notFound returns a 404 error. If the caller's credentials are rejected, it returns that error
// instead.
func (a *API) notFound(q *http.Request, format, id string) error {
	if err := a.cfg.MayRead(q.Context(), registry.Prefix); errors.Is(err, sdk.ErrUnauthenticated) ||
		errors.Is(err, sdk.ErrTooManyRequests) {
		return err
	}
	return httpx.Errorf(http.StatusNotFound, format, id)
}

func (a *API) deregister(q *http.Request, _ []byte) (any, error) { return nil, a.replace(q, nil) }

// replace substitutes e for the entry that the request names, or deletes that entry if e is nil.
// The caller must have permission to change the existing entry.
func (a *API) replace(q *http.Request, e *entry) error {
	id := q.PathValue("id")
	a.mu.Lock()
	old, had := a.mu.entries[id]
	left, isLeft := a.mu.unrestored[id]
	a.mu.Unlock()
	if isLeft {
		if err := a.permit(q, left.ref); err != nil {
			return err
		}
		if e == nil {
			return a.forget(id)
		}
	}
	if e == nil && !had {
		return a.notFound(q, "no service %.80q was registered through this API", id)
	}
	if had {
		if err := a.permit(q, old.ref); err != nil {
			return err
		}
	}
	return a.change(func(entries map[string]entry) error {
		switch now, has := entries[id]; {
		case has && now.ref != old.ref && (e == nil || now.ref != e.ref):
			return httpx.Errorf(http.StatusConflict, "%.80q was registered concurrently by another request: try again", id)
		case e != nil:
			entries[id] = *e
		case !has:
			return httpx.Errorf(http.StatusNotFound, "no service %.80q was registered through this API", id)
		default:
			delete(entries, id)
		}
		return nil
	})
}

// report sets the status of a ttl check of a service from any source.
func (a *API) report(q *http.Request, body []byte) (any, error) {
	var update checkUpdate
	err := httpx.DecodeJSON(body, &update)
	status, known := map[string]registry.Status{
		"": registry.StatusPassing, "passing": registry.StatusPassing,
		"warning": registry.StatusWarning, "critical": registry.StatusCritical,
	}[strings.ToLower(update.Status)]
	if !known || err != nil && len(body) > 0 {
		return nil, httpx.Errorf(http.StatusBadRequest, `send an empty body to mark the check as passing, or send {"status": "passing|warning|critical", "output": "…"}`)
	}
	id := q.PathValue("id")
	found := slices.DeleteFunc(a.cfg.Registrar.Services(), func(s registrar.Service) bool { return localID(s) != id })
	if len(found) == 0 {
		return nil, a.notFound(q, "this host has no service %.80q: register it again", id)
	}
	// Several sources may use the same ID. Ignore the services that the caller may not write, so
	// that another user's service is not chosen instead of the caller's.
	found = slices.DeleteFunc(found, func(s registrar.Service) bool { //nolint:contextcheck // uses the request's context
		err = a.cfg.MayWrite(q.Context(), s.Instance.Ref().HealthKey())
		return err != nil
	})
	if len(found) > 1 {
		// Prefer the caller's services, and then the services that have no registrant.
		for _, user := range []string{fairshare.User(q.Context()), ""} {
			if own := slices.DeleteFunc(slices.Clone(found), func(s registrar.Service) bool { return s.Registrant != user }); len(own) > 0 {
				found = own
			}
		}
	}
	switch len(found) {
	case 0:
		return nil, err
	case 1:
		return nil, a.cfg.Registrar.Report(probe.Key{Instance: found[0].Instance.Ref(), Check: q.PathValue("check")}, status, update.Output)
	}
	return nil, httpx.Errorf(http.StatusConflict, "%d services have the id %.80q: use a unique id for each service", len(found), id)
}
