package agent

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/discovery/catalog"
)

var (
	errNotSynced = errors.New("the service index is not synced yet")
	errTooOld    = errors.New("the service index is too old")
)

// registryCopy is the catalog that all parts share.
type registryCopy struct {
	catalog  atomic.Pointer[catalog.Catalog] // nil while no part needs it
	maxStale time.Duration

	mu        sync.Mutex
	listeners []func(catalog.Change)
}

// catalog returns the copy of the registry, and opens it on the first call. A part must refuse to answer from it once its Staleness
// exceeds config.maxStale.
func (a *agent) catalog(ctx context.Context) (*catalog.Catalog, error) {
	if c := a.copy.catalog.Load(); c != nil {
		return c, nil
	}
	c, err := catalog.Open(ctx, catalog.Config{
		Client: a.client, Logger: a.log, OnChange: a.copy.changed, File: a.cfg.path("registry.copy"), MaxAge: a.cfg.maxStale,
	})
	if err != nil {
		return nil, err
	}
	c.FollowLinks()
	a.copy.maxStale = a.cfg.maxStale
	a.copy.catalog.Store(c)
	a.onStop(c.Close)
	a.report(a.copy.status)
	a.gauge("copy_age_seconds", "Age of the registry's copy; 0 while the cluster is reachable.", func() float64 { return c.Staleness().Seconds() })
	a.gauge("copy_revision", "Revision of the registry's copy; 0 while there is none.", func() float64 { return float64(a.copy.revision()) })
	return c, nil
}

func (a *agent) gauge(name, help string, value func() float64) {
	a.metrics.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "muster_agent_" + name, Help: help}, value))
}

// onChange calls listener after each later change of the catalog. The listener must not block.
func (a *agent) onChange(listener func(catalog.Change)) {
	a.copy.mu.Lock()
	defer a.copy.mu.Unlock()
	a.copy.listeners = append(a.copy.listeners, listener)
}

func (c *registryCopy) changed(change catalog.Change) {
	c.mu.Lock()
	listeners := c.listeners
	c.mu.Unlock()
	for _, listener := range listeners {
		listener(change)
	}
}

func (c *registryCopy) revision() int64 {
	if services := c.catalog.Load(); services != nil && services.Snapshot() != nil {
		return services.Snapshot().Rev()
	}
	return 0
}

// usable says why lookups can't be answered, if a part answers any.
func (c *registryCopy) usable() error {
	switch services := c.catalog.Load(); {
	case services == nil:
	case services.Snapshot() == nil:
		return errNotSynced
	case services.Staleness() > c.maxStale:
		return errTooOld
	}
	return nil
}

type copyStatus struct {
	Revision   int64   `json:"revision"`
	Services   int     `json:"services"`
	Instances  int     `json:"instances"`
	AgeSeconds float64 `json:"age_seconds"`
}

func (c *registryCopy) status() partStatus {
	services := c.catalog.Load()
	snapshot, age := services.Snapshot(), services.Staleness()
	if snapshot == nil {
		return partStatus{Name: "copy", Summary: "none yet", Problems: []string{"the registry has not been read: check --endpoints and --user; the log has the error"}}
	}
	d := copyStatus{Revision: snapshot.Rev(), AgeSeconds: age.Seconds()}
	d.Services, d.Instances = snapshot.Len()
	s := partStatus{Name: "copy", Summary: fmt.Sprintf("revision %d, services: %d, instances: %d", d.Revision, d.Services, d.Instances), Details: d}
	switch {
	case age > c.maxStale:
		s.Problems = []string{fmt.Sprintf("the copy is %v old, more than --max-stale: lookups fail", age.Round(time.Second))}
	case age > 0:
		s.Problems = []string{fmt.Sprintf("the cluster can't be read: answers are %v old", age.Round(time.Second))}
	}
	return s
}
