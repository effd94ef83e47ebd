package catalog

import (
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
)

// sampleSize is the number of successful probes that stand for a service's other suspects until
// those have had their turn. They do so while at most one in as many fails.
const sampleSize = 10

// A probedService holds a reader's probes of a service that has suspects.
type probedService struct {
	name   ServiceName
	stored *ServiceView // nil if all instances are kept
	kept   []*kept.Record
	// requested holds the IDs of the instances that lookups with filters have needed since an instance
	// was last confirmed.
	requested map[string]bool
	targets   map[string]*target // by instance ID
}

// A target is the port of an instance that is probed, or was until recently.
type target struct {
	service   siteService
	addr      string
	reach     reach
	wanted    bool      // further probes are needed
	busy      bool      // a probe is under way
	due       time.Time // when the result becomes outdated; zero if there is none
	successes int
}

// probeLink connects a service's view to the reader's probes.
type probeLink struct {
	kept    []*InstanceView
	request func([]*InstanceView)
}

func (p *probedService) isAsIn(site *Snapshot) bool {
	return p.stored == site.Service(p.name.NS, p.name.Name) && slices.Equal(p.kept, site.Kept(p.name))
}

// follow takes the service's new state from site.
func (p *probedService) follow(site *Snapshot) {
	before := p.stored
	p.stored, p.kept = site.Service(p.name.NS, p.name.Name), site.Kept(p.name)
	if p.requested == nil || countConfirmed(p.stored) > countConfirmed(before) {
		p.requested = map[string]bool{} // lookups ask again for what they still need
	}
}

func countConfirmed(v *ServiceView) (n int) {
	if v == nil {
		return 0
	}
	for _, i := range v.Instances {
		if i.Status.Serving() && !i.unconfirmed() {
			n++
		}
	}
	return n
}

// build returns the service with its kept instances and the results of the probes.
func (p *probedService) build(request func([]*InstanceView)) *ServiceView {
	v := ServiceView{NS: p.name.NS, Name: p.name.Name, Policy: registry.Service{NS: p.name.NS, Name: p.name.Name}}
	if p.stored != nil {
		v = *p.stored
	}
	v.Instances, v.Workers = slices.Clone(v.Instances), slices.Clone(v.Workers)
	v.probes = &probeLink{request: request}
	for k, i := range v.Instances {
		v.Instances[k] = p.withReach(i)
	}

	for _, r := range p.kept {
		i := p.withReach(viewOfKept(r))
		// An agent that returns registers the instance as starting, until its checks have run.
		k, registered := findID(v.Instances, i.Instance.ID)
		if registered && v.Instances[k].Status == registry.StatusStarting && i.contact.reach == accepted {
			v.Instances = slices.Delete(v.Instances, k, k+1)
		}
		v.probes.kept = append(v.probes.kept, i)
	}

	v.selectAll(func(*InstanceView) {})
	return &v
}

func (p *probedService) withReach(i *InstanceView) *InstanceView {
	t := p.targets[i.Instance.ID]
	if t == nil || t.addr != probedAddr(i) {
		return i
	}
	n := *i
	n.contact.reach = t.reach
	return &n
}

// plan updates the targets. before is the service as lookups have returned it so far, or nil.
func (p *probedService) plan(site *Snapshot, scope ProbeScope, before *ServiceView) {
	chosen := p.build(nil).choose(everyInstance)
	needed := map[string]bool{}
	for _, i := range chosen.needsProbes() {
		needed[i.Instance.ID] = true
	}

	earlier := p.targets
	p.targets = map[string]*target{}
	for _, i := range chosen.candidates {
		id := i.Instance.ID
		wanted := needed[id] || p.requested[id]
		t := earlier[id]
		if !wanted && (t == nil || t.due.IsZero() || !i.unconfirmed()) {
			continue
		}
		if !p.mayProbe(site, scope, i) {
			continue
		}
		if addr := probedAddr(i); t == nil || t.addr != addr {
			t = &target{service: siteService{site.site(), p.name}, addr: addr}
		}
		t.wanted = wanted
		p.targets[id] = t
	}
	p.presume(before)
}

// presume decides about the targets without a result. Unless other probes have failed, those that had
// traffic keep it. Otherwise the confirmed instances would get all of it for a moment, and templates
// would be rendered twice.
func (p *probedService) presume(before *ServiceView) {
	results := map[reach]int{}
	for _, t := range p.targets {
		results[t.reach]++
	}
	mostAccept := results[unreachable]*sampleSize <= results[accepted]+results[unreachable]

	before = before.includingStandbys() // a filter may give them traffic
	for id, t := range p.targets {
		if !t.due.IsZero() {
			continue
		}
		hadTraffic := before != nil && before.Instance(id) != nil && before.Instance(id).Serving
		t.reach = notProbed
		if mostAccept && (hadTraffic || results[accepted] >= sampleSize) {
			t.reach = presumed
		}
	}
}

func (p *probedService) mayProbe(site *Snapshot, scope ProbeScope, i *InstanceView) bool {
	e := probedEndpoint(i)
	if e == nil || scope == ProbeAll {
		return e != nil
	}

	for _, r := range p.kept {
		if i.contact.kept && r.Instance.ID == i.Instance.ID {
			return e.Addr == r.HostAddr // only the instances on an agent's host are kept
		}
	}
	host, _ := site.Host(i.Instance.Node)
	return i.Instance.Owner == i.Instance.Node && e.Addr == host.Addr
}

// probedEndpoint returns the first TCP port of an instance, or nil.
func probedEndpoint(i *InstanceView) *registry.Endpoint {
	for k := range i.Instance.Endpoints {
		if e := &i.Instance.Endpoints[k]; e.Port != 0 && (e.Proto == "" || e.Proto == "tcp") {
			return e
		}
	}
	return nil
}

func probedAddr(i *InstanceView) string {
	e := probedEndpoint(i)
	if e == nil {
		return ""
	}
	return net.JoinHostPort(e.Addr, strconv.FormatUint(uint64(e.Port), 10))
}
