package consul

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/internal/consulview"
)

// Copy makes this agent follow what programs have written to Consul's agent on the same host, which
// must all be among the originals. It acts as the caller in ctx, and is for Muster's own programs.
//
// For each subject, the later write counts. A copy is therefore neither updated nor removed after a
// client has written it here, until a program writes it to Consul again.
func (a *API) Copy(ctx context.Context, originals []consuldef.Original) (consuldef.CopyResult, error) {
	c := &copier{API: a, began: time.Now(), originals: map[consuldef.Subject]consuldef.Original{}}
	for _, o := range originals {
		c.originals[o.Subject] = o
	}
	w := &a.authors
	w.mu.Lock()
	earlier := slices.Collect(maps.Keys(w.taken))
	w.mu.Unlock()

	// A removal depends on the authors of the reports, so those come last.
	for _, kind := range []consuldef.Kind{
		consuldef.KindNodeCheck, consuldef.KindService, consuldef.KindMaintenance, consuldef.KindReport,
	} {
		c.survey(ctx)
		for _, s := range earlier {
			if _, exists := c.originals[s]; !exists && s.Kind == kind {
				c.attempt(ctx, s, "remove", "removed", c.removeLocked)
			}
		}
		for _, o := range originals {
			switch {
			case o.Kind != kind:
			case c.isFromFile(o.Subject):
				c.attempt(ctx, o.Subject, "copy", "copied", c.compareWithFile)
			case !o.Incomplete:
				c.attempt(ctx, o.Subject, "copy", "copied", c.followLocked)
			}
		}
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	return c.result, w.saveLocked()
}

// A copier holds the state of one call of Copy.
type copier struct {
	*API
	began     time.Time
	originals map[consuldef.Subject]consuldef.Original
	services  map[string]*registrar.Service // by Consul's ID
	checks    map[consuldef.Subject]runningCheck
	result    consuldef.CopyResult
}

type runningCheck struct {
	key   probe.Key
	state probe.State
}

// survey notes the agent's services and checks.
func (c *copier) survey(ctx context.Context) {
	c.services, c.checks = map[string]*registrar.Service{}, map[consuldef.Subject]runningCheck{}
	for _, s := range c.local(copyRequest(ctx)) {
		c.services[consulview.ServiceID(&s.Instance)] = &s
		for _, check := range s.Checks {
			key := probe.Key{Instance: s.Instance.Ref(), Check: check.Check.ID}
			c.checks[reportOf(&s, key.Check)] = runningCheck{key, check.State}
		}
	}
	for _, check := range c.cfg.Registrar.NodeChecks() {
		c.checks[consuldef.Subject{Kind: consuldef.KindReport, Check: check.ID}] = runningCheck{check.Key, check.State}
	}
}

func copyRequest(ctx context.Context) *request {
	return &request{Request: new(http.Request).WithContext(ctx), query: url.Values{}, copying: true}
}

// attempt runs a step for a subject, and notes its result.
func (c *copier) attempt(ctx context.Context, s consuldef.Subject, verb, past string,
	step func(context.Context, consuldef.Subject) (changed bool, _ error),
) {
	if ctx.Err() != nil {
		return
	}
	c.authors.mu.Lock()
	defer c.authors.mu.Unlock()
	switch changed, err := step(ctx, s); {
	case errors.Is(err, errLater):
		c.result.More = true
	case err != nil:
		c.result.Problems = append(c.result.Problems, fmt.Sprintf("cannot %s %v: %v", verb, s, err))
	case changed:
		c.result.Changes = append(c.result.Changes, fmt.Sprintf("%s %v", past, s))
	}
}

// followLocked copies a subject, unless a client's write is more recent.
func (c *copier) followLocked(ctx context.Context, s consuldef.Subject) (changed bool, _ error) {
	o := c.originals[s]
	if _, known := c.authors.taken[s]; !known && c.hasOwnLocked(ctx, o) {
		if s.Kind == consuldef.KindMaintenance {
			return false, nil // Consul's may outlast it
		}
		c.authors.setLocked(s, time.Now())
	}
	if c.authors.taken[s].After(o.Written) {
		return false, nil
	}

	c.authors.setLocked(s, time.Time{})
	switch s.Kind {
	case consuldef.KindService:
		return c.copyService(ctx, o)
	case consuldef.KindNodeCheck:
		return c.copyNodeCheck(ctx, o)
	case consuldef.KindMaintenance:
		return c.copyMaintenance(ctx, s.Service, true, o.Text)
	default:
		return false, c.copyReport(o)
	}
}

// hasOwnLocked reports whether a client has written a subject that was never copied.
func (c *copier) hasOwnLocked(ctx context.Context, o consuldef.Original) bool {
	switch o.Kind {
	case consuldef.KindService:
		return c.registration(o.Service) != nil
	case consuldef.KindNodeCheck:
		return c.nodeChecks.has(o.Check)
	case consuldef.KindMaintenance:
		return c.inMaintenance(ctx, o.Service)
	default:
		state := c.checks[o.Subject].state
		reported := state.At.After(o.Written) && state.Deadline.After(time.Now())
		return reported || c.authors.isTakenLocked(consuldef.Subject{Kind: consuldef.KindService, Service: o.Service})
	}
}

// removeLocked removes a subject that Consul no longer has, if it is a copy.
func (c *copier) removeLocked(ctx context.Context, s consuldef.Subject) (changed bool, err error) {
	if _, known := c.authors.taken[s]; !known {
		return false, nil // a concurrent call has removed it
	}
	switch {
	case c.authors.isTakenLocked(s) || c.getsReportsLocked(s):
	case s.Kind == consuldef.KindService:
		changed, err = c.removeService(s.Service)
	case s.Kind == consuldef.KindNodeCheck:
		changed = c.nodeChecks.has(s.Check)
		err = c.nodeChecks.set(s.Check, nil)
	case s.Kind == consuldef.KindMaintenance:
		changed, err = c.copyMaintenance(ctx, s.Service, false, "")
	}
	if err == nil {
		delete(c.authors.taken, s)
		c.authors.unsaved = true
	}
	return changed, err
}

// getsReportsLocked reports whether the program of a copied service or node check now sends its
// heartbeats here.
func (c *copier) getsReportsLocked(s consuldef.Subject) bool {
	if s.Kind == consuldef.KindNodeCheck {
		return c.authors.isTakenLocked(consuldef.Subject{Kind: consuldef.KindReport, Check: s.Check})
	}
	if service := c.services[s.Service]; service != nil && s.Kind == consuldef.KindService {
		return slices.ContainsFunc(service.Checks, func(check registrar.ServiceCheck) bool {
			return c.authors.isTakenLocked(reportOf(service, check.Check.ID))
		})
	}
	return false
}
