package consul

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/registrar/internal/consuljson"
	"github.com/musterhq/muster/registrar/internal/consulview"
)

// This file makes the writes of a copy, with the code that serves clients. The caller holds authors.mu.

// copyTime is how long one copy may spend on services, so that a burst of them lets no TTL expire.
const copyTime = 500 * time.Millisecond

var errLater = errors.New("the next copy makes this change")

func (c *copier) isOverdue() bool { return len(c.result.Changes) > 0 && time.Since(c.began) > copyTime }

// hastyRequest returns a request that has ended, so that its write does not wait for the catalog and
// hold up the heartbeats.
func hastyRequest(ctx context.Context) *request {
	ctx, cancel := context.WithCancel(ctx)
	cancel()
	return copyRequest(ctx)
}

func (c *copier) registration(id string) *registration {
	return (*c.registrations.table.Load())[tableKey(registry.DefaultNamespace, id)]
}

// copyService copies a service. If its definition is refused, an earlier copy must not get traffic with
// outdated tags and checks.
func (c *copier) copyService(ctx context.Context, o consuldef.Original) (changed bool, _ error) {
	changed, err := c.defineService(ctx, o)
	fromFile := c.services[o.Service] != nil && c.registration(o.Service) == nil
	if _, refused := errors.AsType[*httpx.Error](err); refused && !fromFile {
		_, failure := c.removeService(o.Service)
		err = cmp.Or(failure, fmt.Errorf("%w; Muster's lookups leave it out", err))
	}
	return changed, err
}

func (c *copier) defineService(ctx context.Context, o consuldef.Original) (changed bool, _ error) {
	var listed consuljson.CatalogService
	if err := consuljson.Unmarshal(o.Definition, &listed); err != nil {
		return false, badRequest("%v", err)
	}
	next, defined := registration{Service: listed.Service}, definitions{service: true}
	next.Service.Namespace = registry.DefaultNamespace
	for _, data := range o.Checks {
		var check consuljson.Check
		if err := consuljson.Unmarshal(data, &check); err != nil {
			return false, badRequest("%v", err)
		}
		next.Service = next.Service.With(check)
		defined.checks = append(defined.checks, check.CheckID)
	}

	old := c.registration(o.Service)
	if old != nil && sameJSON(old.Service, next.Service) {
		return false, nil
	}
	if c.isOverdue() {
		return false, errLater
	}

	// A new service must get no traffic before its maintenance is copied.
	maintenance := consuldef.Subject{Kind: consuldef.KindMaintenance, Service: o.Service}
	if m, ok := c.originals[maintenance]; ok && old == nil {
		next.Maintenance, next.Reason = true, probe.Clip(m.Text, registry.MaxText)
		c.authors.setLocked(maintenance, time.Time{})
	}
	replace := func(current *registration) (*registration, error) {
		if current != old {
			return nil, errors.New("a client has changed it meanwhile")
		}
		if old != nil {
			next.Maintenance, next.Reason = old.Maintenance, old.Reason
		}
		return &next, nil
	}
	//nolint:contextcheck // the request carries it
	return true, c.edit(hastyRequest(ctx), registry.DefaultNamespace, o.Service, defined, replace)
}

// sameJSON compares two definitions as they are saved, where an empty list is the same as none.
func sameJSON(a, b any) bool {
	first, _ := marshal(a) // definitions can always be encoded
	second, _ := marshal(b)
	return bytes.Equal(first, second)
}

func (c *copier) removeService(id string) (changed bool, _ error) {
	key := tableKey(registry.DefaultNamespace, id)
	if _, ok := c.registrations.leftOut()[key]; ok {
		return true, c.registrations.forget(key)
	}
	old := c.registration(id)
	if old == nil {
		return false, nil
	}
	if c.isOverdue() {
		return false, errLater
	}
	return true, c.registrations.swap(key, old, nil)
}

func (c *copier) copyNodeCheck(ctx context.Context, o consuldef.Original) (changed bool, _ error) {
	changed = !c.nodeChecks.has(o.Check)
	for _, data := range o.Checks {
		var check consuljson.Check
		if err := consuljson.Unmarshal(data, &check); err != nil {
			return false, err
		}
		//nolint:contextcheck // the request carries it
		if err := c.registerNodeCheck(hastyRequest(ctx), check); err != nil {
			return false, err
		}
	}
	return changed, nil
}

// inMaintenance reports whether a service is in maintenance, or the node if id is empty.
func (c *copier) inMaintenance(ctx context.Context, id string) bool {
	if id == "" {
		_, in := c.localMaintenance(ctx)
		return in
	}
	return c.services[id] != nil && c.services[id].Status() == registry.StatusDraining
}

func (c *copier) copyMaintenance(ctx context.Context, id string, enable bool, reason string) (changed bool, _ error) {
	switch {
	case enable && c.inMaintenance(ctx, id), id != "" && c.services[id] == nil:
		return false, nil
	case id != "":
		//nolint:contextcheck // the request carries it
		return true, c.setServiceMaintenance(hastyRequest(ctx), id, enable, reason)
	}

	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	r := copyRequest(ctx)
	r.query.Set("reason", reason)
	//nolint:contextcheck // the request carries it
	return true, c.setMaintenance(r, enable)
}

func (c *copier) copyReport(o consuldef.Original) error {
	check, runs := c.checks[o.Subject]
	status, known := consulview.ParseStatus(o.Status)
	if !runs || !known {
		return nil // the refusal of its definition is reported
	}
	return c.cfg.Registrar.Report(check.key, status, consulview.LimitOutput(o.Text, 0))
}
