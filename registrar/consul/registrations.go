package consul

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
	"os"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/wholefile"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/internal/consuljson"
	"github.com/musterhq/muster/registrar/internal/consulview"
)

// Source is this API's name at the registrar.
const Source = "consul"

// registration is a service that a client has registered.
type registration struct {
	Service     consuljson.Service `json:"service"`
	Maintenance bool               `json:"maintenance,omitempty"`
	Reason      string             `json:"reason,omitempty"`
}

func (r registration) config() (registrar.ServiceConfig, error) {
	cfg, err := r.Service.Config()
	cfg.Draining = r.Maintenance
	return cfg, err
}

// table holds the registrations by namespace and Consul's id.
type table map[string]*registration

func tableKey(ns, id string) string { return ns + "/" + id }

func keyOf(s *registrar.Service) string {
	return tableKey(s.Instance.NS, consulview.ServiceID(&s.Instance))
}

type savedTable struct {
	Version  int   `json:"version"`
	Services table `json:"services"`
}

const tableVersion = 1

// registrations keeps the table, its file and the registrar in step. Consul's clients register once and expect the agent to remember.
type registrations struct {
	registrar *registrar.Registrar
	file      string
	logger    *slog.Logger

	turn  sync.Mutex            // serializes changes
	table atomic.Pointer[table] // replaced, never changed
}

func (g *registrations) load() error {
	saved := savedTable{Version: tableVersion}
	data, err := os.ReadFile(g.file)
	if err == nil {
		err = json.Unmarshal(data, &saved)
	}
	if saved.Version != tableVersion {
		err = fmt.Errorf("format version %d is unknown", saved.Version)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s: %w: restore the file, or remove it and have the services register again", g.file, err)
	}
	t := table{}
	for key, r := range saved.Services {
		cfg, err := cmp.Or(r, new(registration)).config()
		if err == nil {
			_, err = g.registrar.Vet(Source, cfg)
		}
		if err != nil {
			g.logger.Error("a service that was registered on the Consul port is left out", "id", key, "error", err)
			continue
		}
		t[key] = r
	}
	g.table.Store(&t)
	return g.set(t)
}

func (g *registrations) set(t table) error {
	services := make([]registrar.ServiceConfig, 0, len(t))
	for _, r := range t {
		cfg, err := r.config()
		if err != nil {
			return err
		}
		services = append(services, cfg)
	}
	return g.registrar.Set(Source, services)
}

func (g *registrations) save(t table) error {
	if g.file == "" {
		return nil
	}
	return wholefile.Replace(g.file, func(w io.Writer) error { return json.NewEncoder(w).Encode(savedTable{tableVersion, t}) })
}

// change lets edit change a copy of the table, and puts that into effect. After an error nothing has changed.
func (g *registrations) change(edit func(table) error) error {
	g.turn.Lock()
	defer g.turn.Unlock()
	old := *g.table.Load()
	next := maps.Clone(old)
	if err := edit(next); err != nil || reflect.DeepEqual(old, next) {
		return err
	}
	if err := g.save(next); err != nil {
		return fmt.Errorf("the agent can't save its registrations: %w", err)
	}
	if err := g.set(next); err != nil {
		return errors.Join(err, g.save(old))
	}
	g.table.Store(&next)
	return nil
}

var errRaced = errors.New("the registration has changed meanwhile")

// swap replaces a registration if it is still old. nil stands for none.
func (g *registrations) swap(key string, old, next *registration) error {
	return g.change(func(t table) error {
		if t[key] != old {
			return errRaced
		}
		if delete(t, key); next == nil {
			return nil
		}
		for _, other := range t {
			for _, c := range next.Service.Checks {
				if other.Service.Namespace == next.Service.Namespace && other.Service.Has(c.CheckID) {
					return badRequest("CheckID %q belongs to another service of this agent: give each check its own ID", c.CheckID)
				}
			}
		}
		t[key] = next
		return nil
	})
}

const reapEvery = 5 * time.Second

// reap forgets services that DeregisterCriticalServiceAfter has removed. The registrar alone would bring one back as soon as another program
// listens on its port.
func (g *registrations) reap(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(reapEvery):
		}
		err := g.change(func(t table) error {
			for _, s := range g.registrar.Services() {
				if s.Source == Source && s.Lapsed {
					delete(t, keyOf(&s))
				}
			}
			return nil
		})
		if err != nil {
			g.logger.Warn("services that stayed critical can't be forgotten yet", "error", err)
		}
	}
}
