package source

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/wholefile"
	"github.com/musterhq/muster/registrar"
)

// APIName is the name of the source API.
const APIName = "api"

const (
	savedVersion = 1
	sweepEvery   = 5 * time.Second
)

// APIConfig configures an API. All fields are needed.
type APIConfig struct {
	Registrar *registrar.Registrar
	Logger    *slog.Logger
	// File keeps the services across restarts.
	File string
	// MayRead and MayWrite return nil if a request's caller may read a prefix of the store, or write a key. The registrar writes as its
	// own user, so these are what holds a caller to its permissions.
	MayRead, MayWrite func(ctx context.Context, key string) error
}

// API takes services over HTTP, below /v1/agent/services. The router that mounts it must keep web pages out.
type API struct {
	cfg APIConfig

	mu struct { // held while a change is saved and applied
		sync.Mutex
		entries  map[string]entry // by the caller's id
		problems map[string]string
	}
}

// entry is one registration.
type entry struct {
	body    string
	service registrar.ServiceConfig
	ref     discovery.Ref
}

// saved is the form of APIConfig.File.
type saved struct {
	Version  int               `json:"version"`
	Services map[string]string `json:"services"` // the requests' bodies by id
}

// OpenAPI registers the services that the file has kept.
func OpenAPI(cfg APIConfig) (*API, error) {
	file := saved{Version: savedVersion}
	data, err := os.ReadFile(cfg.File)
	if err == nil {
		if err = json.Unmarshal(data, &file); err == nil && file.Version != savedVersion {
			err = fmt.Errorf("version %d is unknown", file.Version)
		}
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s: %w: repair it, or remove it and register its services again", cfg.File, err)
	}
	a := &API{cfg: cfg}
	a.mu.entries, a.mu.problems = map[string]entry{}, map[string]string{}
	for id, body := range file.Services {
		e, err := a.parse(id, body)
		if err != nil {
			cfg.Logger.Error("a service from the API was not restored", "id", id, "error", err)
			a.mu.problems[id] = fmt.Sprintf("%q was not restored: %v", id, err)
			continue
		}
		a.mu.entries[id] = e
	}
	return a, a.set(a.mu.entries)
}

// Problems lists the kept services that are no longer valid.
func (a *API) Problems() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Sorted(maps.Values(a.mu.problems))
}

// Run forgets the services whose deregister_after has passed, until ctx ends. Programs that crash would otherwise fill the file.
func (a *API) Run(ctx context.Context) error {
	tick := time.NewTicker(sweepEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		if err := a.change(a.dropLapsed); err != nil {
			a.cfg.Logger.Warn("failed services were not forgotten", "error", err)
		}
	}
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
		return e, refusal{http.StatusBadRequest, err}
	}
	if s.ID != "" && s.ID != id {
		return e, refuse(http.StatusBadRequest, "id: the body says %.80q and the path %.80q: leave it out of the body", s.ID, id)
	}
	if slices.ContainsFunc(s.Checks, func(c registrar.CheckConfig) bool { return c.Container != "" }) {
		return e, refuse(http.StatusForbidden, "container: only a local file may name a container: give the container muster.* labels instead")
	}
	e.body, s.ID, s.Name, s.Foreign = body, id, cmp.Or(s.Name, id), true
	e.ref, err = a.cfg.Registrar.Vet(APIName, *s)
	return e, err
}

// change edits a copy of the entries, saves it, and then applies it. On an error nothing has changed.
func (a *API) change(edit func(map[string]entry) error) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	next := maps.Clone(a.mu.entries)
	if err := edit(next); err != nil || maps.EqualFunc(next, a.mu.entries, func(a, b entry) bool { return a.body == b.body }) {
		return err
	}
	if err := a.save(next); err != nil {
		return refuse(http.StatusInsufficientStorage, "the change can't be saved: %w", err)
	}
	if err := a.set(next); err != nil {
		return errors.Join(err, a.save(a.mu.entries))
	}
	a.mu.entries = next
	for id := range next {
		delete(a.mu.problems, id)
	}
	return nil
}

func (a *API) set(entries map[string]entry) error {
	services := make([]registrar.ServiceConfig, 0, len(entries))
	for _, e := range entries {
		services = append(services, e.service)
	}
	return a.cfg.Registrar.Set(APIName, services)
}

func (a *API) save(entries map[string]entry) error {
	file := saved{Version: savedVersion, Services: map[string]string{}}
	for id, e := range entries {
		file.Services[id] = e.body
	}
	return wholefile.Replace(a.cfg.File, func(w io.Writer) error { return json.NewEncoder(w).Encode(file) })
}
