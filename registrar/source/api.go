package source

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/files/statefile"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
)

// APIName is the source name of services registered through an [API].
const APIName = "api"

const sweepEvery = 5 * time.Second

// APIConfig configures an API. All fields but Restores and Withdrawn are required.
type APIConfig struct {
	Registrar *registrar.Registrar
	Logger    *slog.Logger
	// File is where the services are saved across restarts.
	File string
	// MayRead and MayWrite return nil if the caller may read a key prefix or write a key. The
	// registrar writes to the store with its own credentials, so only these functions enforce the
	// caller's permissions.
	MayRead, MayWrite func(ctx context.Context, key string) error
	// Restores, if set, reports whether the saved services that a user has registered still apply.
	Restores func(user string) bool
	// Withdrawn, if set, reports whether a user has lost the permission to write a key. The service
	// that this user has registered there is then left out until the permission returns.
	Withdrawn func(user, key string) (withdrawn, known bool)
}

// API serves the routes below /v1/agent/services, through which clients register services. The
// router on which it is mounted must reject requests from web pages.
type API struct {
	cfg  APIConfig
	file statefile.Table[string] // request bodies by ID

	mu struct { // held while a change is saved and applied
		sync.Mutex
		entries    map[string]entry // keyed by the ID in the request path
		unrestored map[string]unrestored
	}
}

// entry is one registration.
type entry struct {
	body    string
	user    string // the user who registered the service
	service registrar.ServiceConfig
	ref     registry.Ref
	// suspended is set while the user may not register the service.
	suspended bool
}

// unrestored is a saved registration that is not valid at present.
type unrestored struct {
	entry
	err error
}

// OpenAPI returns an API and registers the services saved in cfg.File. A damaged file is renamed.
func OpenAPI(cfg APIConfig) (*API, error) {
	a := &API{cfg: cfg, file: statefile.Table[string]{
		File:  statefile.File{Path: cfg.File, Loss: "some services may have to register again", Log: cfg.Logger},
		Field: "services",
	}}
	a.mu.entries, a.mu.unrestored = map[string]entry{}, map[string]unrestored{}
	bodies, users := a.file.LoadWithUsers()
	for id, body := range bodies {
		if cfg.Restores == nil || cfg.Restores(users[id]) {
			a.mu.unrestored[id] = unrestored{body: body, user: users[id]}
		}
	}
	return a, a.restore()
}

// restore registers the saved services that are valid now. A service may be temporarily invalid,
// for example until the address of its check is assigned to this host.
func (a *API) restore() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	next, left := maps.Clone(a.mu.entries), map[string]unrestored{}
	for id, old := range a.mu.unrestored {
		e, err := a.parse(id, old.body)
		if err == nil {
			e.user = old.user
			next[id] = a.review(id, e)
			continue
		}
		if old.err == nil {
			a.cfg.Logger.Error("cannot restore a service that was registered through the API", "id", id, "error", err)
		}
		left[id] = unrestored{entry{body: old.body, user: old.user, ref: e.ref}, err}
	}
	if err := a.set(next); err != nil {
		return err
	}
	a.mu.entries, a.mu.unrestored = next, left
	return nil
}

// Problems lists the saved services that are not valid, and reports a damaged file.
func (a *API) Problems() []string {
	problems := a.file.Problems()
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(a.mu.unrestored)) {
		problems = append(problems, fmt.Sprintf("%q was not restored: %v: register it again or delete it", id, a.mu.unrestored[id].err))
	}
	return problems
}

// forget removes a saved registration that could not be restored after a restart.
func (a *API) forget(id string) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	old, ok := a.mu.unrestored[id]
	if !ok {
		return nil
	}
	delete(a.mu.unrestored, id)
	if err := a.saveLocked(a.mu.entries); err != nil {
		a.mu.unrestored[id] = old
		return httpx.Errorf(http.StatusInsufficientStorage, "cannot save the change: %w", err)
	}
	return nil
}

// Run periodically removes the services whose deregister_after has passed, until ctx is done.
// Without this, the registrations of crashed programs would fill the file.
func (a *API) Run(ctx context.Context) error {
	for range retry.Ticks(ctx, sweepEvery) {
		if err := a.change(a.dropLapsed); err != nil {
			a.cfg.Logger.Warn("cannot remove services that stayed critical", "error", err)
		}
		if err := a.suspendWithdrawn(); err != nil {
			a.cfg.Logger.Warn("cannot apply a changed grant to a kept service", "error", err)
		}
		if a.incomplete() {
			_ = a.restore() // the method Problems reports any errors
		}
	}
	return nil
}

// suspendWithdrawn takes the services that their users may no longer register out of the registry,
// where those users could not remove them. The definitions stay, so that a service returns with its
// grant, for example after a restore.
func (a *API) suspendWithdrawn() error {
	a.mu.Lock()
	current := a.mu.entries // a change replaces the map
	a.mu.Unlock()

	changed := map[string]entry{}
	for id, e := range current {
		if now := a.review(id, e); now.suspended != e.suspended {
			changed[id] = now
		}
	}
	if len(changed) == 0 {
		return nil
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	next, returning := maps.Clone(a.mu.entries), map[string]unrestored{}
	for id, e := range changed {
		switch {
		case next[id].user != e.user || next[id].body != e.body: // it was replaced meanwhile
		case e.suspended:
			next[id] = e
		default: // another source may have defined it meanwhile, which the method restore checks
			delete(next, id)
			returning[id] = unrestored{entry: e}
		}
	}
	if err := a.set(next); err != nil {
		return err
	}
	a.mu.entries = next
	maps.Copy(a.mu.unrestored, returning)
	return nil
}

// review returns e, suspended if its user's grant is withdrawn.
func (a *API) review(id string, e entry) entry {
	if a.cfg.Withdrawn == nil {
		return e
	}
	if withdrawn, known := a.cfg.Withdrawn(e.user, e.ref.InstanceKey()); known && withdrawn != e.suspended {
		e.suspended = withdrawn
		a.cfg.Logger.Info("the grant for a kept service has changed", "id", id, "user", e.user, "allowed", !withdrawn)
	}
	return e
}

func (a *API) incomplete() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.mu.unrestored) > 0
}

func (a *API) dropLapsed(entries map[string]entry) error {
	for _, s := range a.cfg.Registrar.Services() {
		if s.Lapsed && s.Source == APIName {
			delete(entries, s.Instance.OriginalID)
		}
	}
	return nil
}

func (a *API) parse(id, body string) (e entry, err error) {
	s := &e.service
	if err := decode([]byte(body), s); err != nil {
		return e, &httpx.Error{Status: http.StatusBadRequest, Err: err}
	}
	if s.ID != "" && s.ID != id {
		return e, httpx.Errorf(http.StatusBadRequest, "id: %.80q in the body differs from %.80q in the path: omit id from the body", s.ID, id)
	}
	if slices.ContainsFunc(s.Checks, func(c registrar.CheckConfig) bool { return c.Container != "" }) {
		return e, httpx.Errorf(http.StatusForbidden, "container: container checks are allowed only in local files: add muster.* labels to the container instead")
	}
	e.body, s.ID, s.Name, s.Foreign = body, id, cmp.Or(s.Name, id), true
	e.ref, err = a.cfg.Registrar.Vet(APIName, *s)
	return e, err
}

// change edits a copy of the entries, saves it and then applies it. On error it changes nothing.
func (a *API) change(edit func(map[string]entry) error) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	next := maps.Clone(a.mu.entries)
	same := func(a, b entry) bool { return a.body == b.body && a.user == b.user && a.suspended == b.suspended }
	if err := edit(next); err != nil || maps.EqualFunc(next, a.mu.entries, same) {
		return err
	}
	if err := a.saveLocked(next); err != nil {
		return httpx.Errorf(http.StatusInsufficientStorage, "cannot save the change: %w", err)
	}
	if err := a.set(next); err != nil {
		return errors.Join(err, a.saveLocked(a.mu.entries))
	}
	a.mu.entries = next
	for id := range next {
		delete(a.mu.unrestored, id)
	}
	return nil
}

func (a *API) set(entries map[string]entry) error {
	services := make([]registrar.ServiceConfig, 0, len(entries))
	for _, e := range entries {
		if !e.suspended {
			e.service.Registrant = e.user
			services = append(services, e.service)
		}
	}
	return a.cfg.Registrar.Set(APIName, services)
}

func (a *API) saveLocked(entries map[string]entry) error {
	bodies, users := map[string]string{}, map[string]string{}
	for id, e := range a.mu.unrestored {
		bodies[id], users[id] = e.body, e.user
	}
	for id, e := range entries {
		bodies[id], users[id] = e.body, e.user
	}
	maps.DeleteFunc(users, func(_, user string) bool { return user == "" })
	return a.file.SaveWithUsers(bodies, users)
}
