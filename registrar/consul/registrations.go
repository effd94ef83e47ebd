package consul

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/files/statefile"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/internal/consuljson"
	"github.com/musterhq/muster/registrar/internal/consulview"
)

// Source is the source name of services registered through this API.
const Source = "consul"

// registration is a service that a client has registered.
type registration struct {
	Service     consuljson.Service `json:"service"`
	Maintenance bool               `json:"maintenance,omitempty"`
	Reason      string             `json:"reason,omitempty"`
	// Registrant is the user who last defined the service, if known.
	Registrant string `json:"registrant,omitempty"`
	// Definers maps a CheckID to the user who defined the check, if that is not Registrant.
	Definers map[string]string `json:"definers,omitempty"`
	// Remote records which parts remote callers have defined.
	Remote remoteParts `json:"remote,omitzero"`
}

// noReason is the text that Consul shows for maintenance without a reason.
const noReason = "Maintenance mode is enabled for this service, but no reason was provided. This is a default message."

func (r registration) config() (registrar.ServiceConfig, error) {
	cfg, err := r.Service.Config()
	cfg.Draining, cfg.Registrant = r.Maintenance, r.Registrant
	if r.Maintenance {
		cfg.Consul.Maintenance = cmp.Or(r.Reason, noReason)
	}
	for i := range cfg.Checks {
		cfg.Checks[i].Registrant = r.Definers[r.Service.Checks[i].CheckID]
		cfg.Checks[i].Remote = r.Remote.chose(r.Service.Checks[i].CheckID, &cfg.Checks[i])
	}
	return cfg, err
}

// table holds the registrations by namespace and Consul's id.
type table map[string]*registration

func tableKey(ns, id string) string { return ns + "/" + id }

func keyOf(s *registrar.Service) string {
	return tableKey(s.Instance.NS, consulview.ServiceID(&s.Instance))
}

// registrations keeps three things consistent: the table, the file in which it is saved, and the
// registrar. The file is needed because Consul clients register once and expect the agent to
// persist the registration.
type registrations struct {
	registrar *registrar.Registrar
	file      statefile.Table[*registration]
	logger    *slog.Logger

	mu         sync.Mutex            // serializes changes and guards unrestored and changed
	table      atomic.Pointer[table] // each table is immutable
	unrestored map[string]unrestored
	changed    chan struct{} // closed at the next change of the table; nil if nobody waits
}

// nextChange returns a channel that is closed when a client next changes a registration.
func (g *registrations) nextChange() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.changed == nil {
		g.changed = make(chan struct{})
	}
	return g.changed
}

// unrestored is a saved registration that is not valid at present.
type unrestored struct {
	registration *registration
	ref          registry.Ref
	err          error
}

// load registers the services saved at path. If the file is damaged, load renames it.
func (g *registrations) load(path string) error {
	g.file = statefile.Table[*registration]{
		Path: path, Loss: "some services may have to register again", Log: g.logger,
		Field: "services",
	}
	g.table.Store(&table{})
	g.unrestored = map[string]unrestored{}
	for key, r := range g.file.Load() {
		g.unrestored[key] = unrestored{registration: cmp.Or(r, new(registration))}
	}
	return g.restore()
}

// restore registers the saved services that are valid now. A service may be temporarily invalid,
// for example until the address of its check is assigned to this host.
func (g *registrations) restore() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	next, left := maps.Clone(*g.table.Load()), map[string]unrestored{}
	for key, old := range g.unrestored {
		cfg, err := old.registration.config()
		ref, invalid := g.registrar.Vet(Source, cfg)
		if err = cmp.Or(err, invalid); err == nil {
			next[key] = old.registration
			continue
		}
		if old.err == nil {
			g.logger.Error("cannot restore a service that was registered on the Consul port", "id", key, "error", err)
		}
		left[key] = unrestored{old.registration, ref, err}
	}
	if err := g.set(next); err != nil {
		return err
	}
	g.table.Store(&next)
	g.unrestored = left
	return nil
}

// leftOut returns the saved registrations that are not restored.
func (g *registrations) leftOut() map[string]unrestored {
	g.mu.Lock()
	defer g.mu.Unlock()
	return maps.Clone(g.unrestored)
}

// forget removes a saved registration that could not be restored after a restart.
func (g *registrations) forget(key string) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	before := maps.Clone(g.unrestored)
	delete(g.unrestored, key)
	if err := g.save(*g.table.Load()); err != nil {
		g.unrestored = before
		return fmt.Errorf("the agent cannot save its registrations: %w", err)
	}
	return nil
}

// Problems lists the saved registrations that are not valid, and reports a damaged file.
func (a *API) Problems() []string {
	problems := a.registrations.file.Problems()
	left := a.registrations.leftOut()
	for _, key := range slices.Sorted(maps.Keys(left)) {
		problems = append(problems, fmt.Sprintf("%q was not restored: %v: register it again or deregister it", key, left[key].err))
	}
	return slices.Concat(problems, a.nodeChecks.problems(), a.paused.file.Problems(), a.authors.file.Problems())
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
	all := maps.Clone(t)
	for key, left := range g.unrestored {
		all[key] = cmp.Or(t[key], left.registration)
	}
	return g.file.Save(all)
}

// change calls edit on a copy of the table, then saves and applies the copy. On error it changes
// nothing.
func (g *registrations) change(edit func(table) error) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	old := *g.table.Load()
	next := maps.Clone(old)
	if err := edit(next); err != nil || reflect.DeepEqual(old, next) {
		return err
	}
	if err := g.save(next); err != nil {
		return fmt.Errorf("the agent cannot save its registrations: %w", err)
	}
	if err := g.set(next); err != nil {
		return errors.Join(err, g.save(old))
	}
	maps.DeleteFunc(g.unrestored, func(key string, _ unrestored) bool { return next[key] != nil })
	g.table.Store(&next)
	if g.changed != nil {
		close(g.changed)
		g.changed = nil
	}
	return nil
}

var errRaced = errors.New("the registration was changed concurrently")

// swap replaces the registration "old" with "next". Either may be nil, which means no registration.
// It returns errRaced if "old" is no longer the current registration.
func (g *registrations) swap(key string, old, next *registration) error {
	return g.change(func(t table) error {
		if t[key] != old {
			return errRaced
		}
		delete(t, key)
		if next == nil {
			return nil
		}
		for _, other := range t {
			for _, c := range next.Service.Checks {
				// A service may always use the check IDs derived from its own ID, even if another
				// user's service has taken them.
				entitled := other.Registrant != next.Registrant && isDefaultID(next.Service.ID, c.CheckID) && !isDefaultID(other.Service.ID, c.CheckID)
				// A service may also keep the check IDs that it already has, even if another
				// service has since started to use them.
				kept := old != nil && old.Service.Has(c.CheckID)
				if other.Service.Namespace == next.Service.Namespace && other.Service.Has(c.CheckID) && !entitled && !kept {
					return badRequest("CheckID %q belongs to another service of this agent: give each check its own ID", c.CheckID)
				}
			}
		}
		if next.Service.EnableTagOverride && (old == nil || !old.Service.EnableTagOverride) {
			g.logger.Warn("enable_tag_override has no effect: Muster's catalog cannot change a service's tags",
				"id", key, "remedy", "to change them, register the service again at /v1/agent/service/register")
		}
		t[key] = next
		return nil
	})
}

// isDefaultID reports whether checkID is derived from serviceID.
func isDefaultID(serviceID, checkID string) bool {
	return strings.HasPrefix(checkID+":", "service:"+serviceID+":")
}

const reapEvery = 5 * time.Second

// reap deletes the registrations of services that were deregistered because of their
// DeregisterCriticalServiceAfter setting. Without this, the registrar would register such a service
// again as soon as another program listened on its port.
func (g *registrations) reap(ctx context.Context) {
	for retry.Sleep(ctx, reapEvery) {
		err := g.change(func(t table) error {
			for _, s := range g.registrar.Services() {
				if s.Source == Source && s.Lapsed {
					delete(t, keyOf(&s))
				}
			}
			return nil
		})
		if err != nil {
			g.logger.Warn("cannot remove services that stayed critical", "error", err)
		}
		if len(g.leftOut()) > 0 {
			_ = g.restore() // the method Problems reports any errors
		}
	}
}
