package agent

import (
	"context"
	"sync"

	"github.com/musterhq/muster/discovery/catalog"
)

// registryCopy is the catalog that all parts share.
type registryCopy struct {
	catalog *catalog.Catalog

	mu        sync.Mutex
	listeners []func(catalog.Change)
}

// catalog returns the copy of the registry, and opens it on the first call. A part must refuse to answer from it once its Staleness
// exceeds config.maxStale.
func (a *agent) catalog(ctx context.Context) (*catalog.Catalog, error) {
	if a.copy.catalog != nil {
		return a.copy.catalog, nil
	}
	c, err := catalog.Open(ctx, catalog.Config{
		Client: a.client, Logger: a.log, OnChange: a.copy.changed, File: a.cfg.path("registry.copy"), MaxAge: a.cfg.maxStale,
	})
	if err != nil {
		return nil, err
	}
	a.copy.catalog = c
	a.onStop(c.Close)
	return c, nil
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
