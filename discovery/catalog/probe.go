package catalog

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/musterhq/muster/internal/base/chanutil"
)

// A prober adds the results of a reader's probes to the snapshots of its catalog. probe_service.go
// decides what to probe, probe_rounds.go when, and probe_dial.go how.
type prober struct {
	catalog *Catalog
	dial    func(ctx context.Context, addr string) reach
	wake    chan struct{}

	// Catalog.publishing guards these fields, and the targets.
	services map[siteService]*probedService
	views    *probedViews
	outdated map[siteService]bool // the services whose views must be built again

	mu struct { // lookups take this lock, possibly under Catalog.publishing
		sync.RWMutex
		used     map[siteService]bool
		requests map[siteService]map[string]bool // the instances that lookups have newly asked for
		results  []probeResult
	}
}

func newProber(c *Catalog, dial func(context.Context, string) reach) *prober {
	p := &prober{catalog: c, dial: dial, wake: make(chan struct{}, 1)}
	p.services = map[siteService]*probedService{}
	p.views = &probedViews{map[siteService]*ServiceView{}}
	p.outdated = map[siteService]bool{}
	p.mu.used = map[siteService]bool{}
	p.mu.requests = map[siteService]map[string]bool{}
	return p
}

func (p *prober) isUsed(key siteService) bool {
	p.mu.RLock()
	defer p.mu.RUnlock()
	return p.mu.used[key]
}

func (p *prober) noteUse(key siteService) {
	if !p.isUsed(key) {
		p.request(key.clone(), nil)
	}
}

// request records that a service is in use, and that a lookup needs probes of the given instances.
func (p *prober) request(key siteService, instances []*InstanceView) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.used[key] = true
	if p.mu.requests[key] == nil {
		p.mu.requests[key] = map[string]bool{}
	}
	for _, i := range instances {
		p.mu.requests[key][i.Instance.ID] = true
	}
	chanutil.Signal(p.wake)
}

// apply replaces ch.New with a snapshot that has the results of the probes, and adds the services
// whose results have changed to ch.
func (p *prober) apply(ch *Change) {
	p.noteChanges(ch)
	if len(p.outdated) > 0 {
		p.views = &probedViews{maps.Clone(p.views.byName)}
		ch.Services, ch.Far = slices.Clone(ch.Services), slices.Clone(ch.Far)
		for key := range p.outdated {
			p.rebuild(key, ch)
		}
		clear(p.outdated)
		ch.compact()
		chanutil.Signal(p.wake)
	}

	ch.New = p.attach(ch.New)
	if len(ch.New.Links()) > 0 {
		links := slices.Clone(ch.New.Links())
		for k := range links {
			links[k].snap = p.attach(links[k].snap)
		}
		ch.New.links = &linkSet{links}
	}
}

func (p *prober) attach(s *Snapshot) *Snapshot {
	n := s.overlay()
	n.prober, n.probed = p, p.views
	return n
}

// noteChanges marks the views that ch makes outdated.
func (p *prober) noteChanges(ch *Change) {
	for key, service := range p.services {
		if !service.isAsIn(siteOf(ch.New, key.dc)) {
			p.outdated[key] = true
		}
	}

	local := ch.Services
	if ch.Resync {
		local = slices.Concat(local, ch.New.keptServices())
	}
	for _, n := range local {
		p.notice(ch.New, siteService{"", n})
	}
	for _, n := range ch.Far {
		for _, link := range ch.New.Links() {
			p.notice(ch.New, siteService{link.Name, n})
		}
	}
}

// notice begins to track a service if it is in use and has suspects.
func (p *prober) notice(s *Snapshot, key siteService) {
	if p.services[key] == nil && p.isUsed(key) && hasSuspects(siteOf(s, key.dc), key.ServiceName) {
		p.services[key] = &probedService{name: key.ServiceName}
		p.outdated[key] = true
	}
}

// rebuild updates the targets and the view of a service.
func (p *prober) rebuild(key siteService, ch *Change) {
	service, site := p.services[key], siteOf(ch.New, key.dc)
	if service == nil {
		return
	}
	if key.dc == "" {
		ch.Services = append(ch.Services, key.ServiceName)
	} else {
		ch.Far = append(ch.Far, key.ServiceName)
	}

	if !hasSuspects(site, key.ServiceName) {
		delete(p.services, key)
		delete(p.views.byName, key)
		return
	}
	if !service.isAsIn(site) {
		service.follow(site)
	}

	before := p.views.byName[key]
	if before == nil {
		before = siteOf(ch.Old, key.dc).Service(key.NS, key.Name)
	}
	service.plan(site, p.catalog.cfg.Probe, before)
	p.views.byName[key] = service.build(p.requester(key, service))
}

// requester returns the function with which a view asks for probes that are not planned yet.
func (p *prober) requester(key siteService, service *probedService) func([]*InstanceView) {
	planned := maps.Clone(service.requested)
	for id, t := range service.targets {
		planned[id] = t.wanted
	}
	return func(instances []*InstanceView) {
		if slices.ContainsFunc(instances, func(i *InstanceView) bool { return !planned[i.Instance.ID] }) {
			p.request(key, instances)
		}
	}
}

// forgetAbsent limits the memory for the services that were in use and no longer exist.
func (p *prober) forgetAbsent(s *Snapshot) {
	const slack = 1024
	existing := s.services.n + s.kept.n
	for _, link := range s.Links() {
		existing += link.snap.services.n
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.mu.used) > 2*existing+slack {
		maps.DeleteFunc(p.mu.used, func(key siteService, _ bool) bool {
			return p.services[key] == nil && siteOf(s, key.dc).Service(key.NS, key.Name) == nil
		})
	}
}

// siteOf returns the registry of a data centre, which is empty if s is nil or has no usable one.
func siteOf(s *Snapshot, dc string) *Snapshot {
	if s != nil {
		if site, err := s.In(dc); err == nil {
			return site
		}
	}
	return &Snapshot{}
}
