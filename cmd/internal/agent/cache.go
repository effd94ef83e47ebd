package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

// registryFile is the name of the copy of the registry in the data directory.
const registryFile = "registry.copy"

var (
	errNotSynced = errors.New("the service index is not synced yet")
	errTooOld    = errors.New("the service index is too old")
)

// registryCache is the catalog that all parts of the agent share.
type registryCache struct {
	catalog  atomic.Pointer[catalog.Catalog] // nil while no part needs it
	maxStale time.Duration
	follow   *followPart

	mu        sync.Mutex
	listeners []func(catalog.Change)
}

// catalog returns the cached registry, opening it on the first call. Callers must not answer
// queries from the cache once its Staleness exceeds settings.maxStale.
func (a *agent) catalog(ctx context.Context) (*catalog.Catalog, error) {
	if c := a.cache.catalog.Load(); c != nil {
		return c, nil
	}
	c, err := catalog.Open(ctx, catalog.Config{
		LeaseTTL: cmp.Or(a.cfg.leaseTTL, registrar.DefaultTTL),
		Client:   a.client, Logger: a.log, OnChange: a.cache.changed, File: a.cfg.path(registryFile), MaxAge: a.cfg.maxStale,
		Follow: a.cache.follow.scope, AcceptPartial: true, Probe: a.cfg.probe,
		NoStaleStart: true, // --max-stale needs the age of the data
	})
	if err != nil {
		return nil, err
	}
	c.FollowLinks()
	a.onStop(c.Close)
	if err := a.cache.follow.attach(ctx, a, c); err != nil {
		return nil, err
	}
	a.cache.maxStale = a.cfg.maxStale
	a.cache.catalog.Store(c)
	a.report(a.cache.status)
	a.report(a.cache.suspectsStatus)
	a.gauge("copy_age_seconds", "Age of the cached registry; 0 while the cache is up to date.", func() float64 { return c.Staleness().Seconds() })
	a.gauge("copy_revision", "Revision of the cached registry; 0 until the registry has been loaded.", func() float64 { return float64(a.cache.revision()) })
	a.gauge("copy_services", "Services in the cached registry.", func() float64 { return float64(a.cache.size().services) })
	a.gauge("copy_instances", "Instances in the cached registry.", func() float64 { return float64(a.cache.size().instances) })
	a.gauge("copy_partial", "1 while the cache holds only the services in use (--follow=used), otherwise 0.", func() float64 {
		if s := c.Snapshot(); s != nil && s.Partial() {
			return 1
		}
		return 0
	})
	return c, nil
}

func (a *agent) gauge(name, help string, value func() float64) {
	a.metrics.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "muster_agent_" + name, Help: help}, value))
}

// onChange calls listener after each later change of the catalog. The listener must not block.
func (a *agent) onChange(listener func(catalog.Change)) {
	a.cache.mu.Lock()
	defer a.cache.mu.Unlock()
	a.cache.listeners = append(a.cache.listeners, listener)
}

func (c *registryCache) changed(change catalog.Change) {
	c.mu.Lock()
	listeners := c.listeners
	c.mu.Unlock()
	for _, listener := range listeners {
		listener(change)
	}
}

func (c *registryCache) revision() int64 {
	if services := c.catalog.Load(); services != nil && services.Snapshot() != nil {
		return services.Snapshot().Rev()
	}
	return 0
}

func (c *registryCache) size() (n struct{ services, instances int }) {
	if snapshot := c.catalog.Load().Snapshot(); snapshot != nil {
		n.services, n.instances = snapshot.Len()
	}
	return n
}

// knowingNode returns the latest snapshot of c if it has all instances of the node, and otherwise
// nil. c may be nil.
func knowingNode(c *catalog.Catalog, node string) *catalog.Snapshot {
	if c == nil {
		return nil
	}
	if s := c.Snapshot(); s != nil && s.Knows(catalog.NodeTopic("", node)) {
		return s
	}
	return nil
}

// usable returns an error if the catalog is open but cannot answer lookups.
func (c *registryCache) usable() error {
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
	History    string  `json:"history,omitempty"`
	Services   int     `json:"services"`
	Instances  int     `json:"instances"`
	AgeSeconds float64 `json:"age_seconds"`
	followStatus
}

func (c *registryCache) status() partStatus {
	services := c.catalog.Load()
	snapshot, age := services.Snapshot(), services.Staleness()
	s := partStatus{Name: "copy", Summary: "none yet"}
	cause := ""
	if err := services.Err(); err != nil {
		cause = fmt.Sprintf(" (%v)", err)
	}
	switch {
	case services.Following().Fallback && errors.Is(services.Err(), sdk.ErrPermissionDenied):
		s.addProblem(false, "the server does not support --follow=used, probably because it is etcd, "+
			"and the agent's user may not read the whole registry: grant it read permission for %s", registry.Prefix)
	case snapshot == nil:
		s.addProblemFrom(causeConnection, false, "the registry has not been read: check --endpoints and --user%s", cause)
	case age > c.maxStale:
		s.addProblemFrom(causeConnection, false, "the cached registry is %v old, more than --max-stale: lookups fail%s", age.Round(time.Second), cause)
	case age > 0:
		s.addProblemFrom(causeConnection, false, "cannot read from the cluster: lookups return cached data that is %v old%s", age.Round(time.Second), cause)
	}
	if err := services.FileError(); err != nil {
		s.Problems = append(s.Problems, strings.Split(err.Error(), "\n")...)
	}
	if snapshot == nil {
		return s
	}
	d := copyStatus{Revision: snapshot.Rev(), History: snapshot.History(), AgeSeconds: age.Seconds()}
	d.Services, d.Instances = snapshot.Len()
	s.Summary = fmt.Sprintf("revision %d, services: %d, instances: %d", d.Revision, d.Services, d.Instances)
	d.followStatus = c.follow.describe(&s, snapshot)
	s.Details = d
	own := len(s.Problems)
	if names := retainedServices(snapshot); len(names) > 0 {
		s.addProblem(false, "the cluster was restored or replaced, and these services have not been registered again: %s; "+
			"their earlier instances are served as stale for up to ten minutes", abbreviate(names))
	}
	if keys := snapshot.Undecodable(); len(keys) > 0 {
		s.addProblem(false, "these registry values cannot be decoded: %s; correct or delete them", abbreviate(keys))
	}
	s.attribute(own, causeOther)
	addLinkProblems(&s, snapshot, age > 0)
	return s
}

// retainedServices returns the sorted names of the services that still have instances from before
// the cluster was restored or replaced.
func retainedServices(snapshot *catalog.Snapshot) (names []string) {
	for v := range snapshot.Services("") {
		if !v.RetainedSince.IsZero() {
			names = append(names, v.NS+"/"+v.Name)
		}
	}
	return names
}

// addLinkProblems reports the replicas of other data centres that are not current.
func addLinkProblems(s *partStatus, snapshot *catalog.Snapshot, unreachable bool) {
	const remedy = "see 'muster ctl dc list'"
	first := len(s.Problems)
	for _, l := range snapshot.Links() {
		switch age := time.Since(l.Heard).Round(time.Second); {
		case l.Heard.IsZero():
			s.addProblem(false, "the initial replication from data centre %s is not complete: %s", l.Name, remedy)
		case l.Expired:
			s.addProblem(false, "the replica of data centre %s is %v old, more than --max-stale, and is not used: %s", l.Name, age, remedy)
		case l.Stale:
			s.addProblem(false, "the replica of data centre %s is stale and was last known to be up to date %v ago: %s", l.Name, age, remedy)
		}
		for _, problem := range l.Problems() {
			s.addProblem(false, "the link to data centre %s reports: %s", l.Name, problem)
		}
		if remote, err := snapshot.In(l.Name); err == nil && remote != snapshot {
			if keys := remote.Undecodable(); len(keys) > 0 {
				s.addProblem(false, "these registry values of data centre %s cannot be decoded: %s; correct or delete them there", l.Name, abbreviate(keys))
			}
		}
	}
	s.attribute(first, causeOther)
	if !snapshot.LinksKnown() && !unreachable {
		s.addProblemFrom(causeConnection, false, "the replicas of other data centres have not been read, so lookups cannot fail over: the agent's user needs read permission for %s", linkstate.Prefix)
	}
}

// abbreviate quotes the first few names and counts the others.
func abbreviate(names []string) string {
	const shown = 3
	var quoted []string
	for _, name := range names[:min(shown, len(names))] {
		quoted = append(quoted, fmt.Sprintf("%.200q", name))
	}
	if len(names) > shown {
		return fmt.Sprintf("%s and %d more", strings.Join(quoted, ", "), len(names)-shown)
	}
	return strings.Join(quoted, ", ")
}
