package balance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/sdk"
)

// ErrNoInstance: no instance of the service serves what is asked for.
var ErrNoInstance = errors.New("balance: no instance serves")

// Config tells Open where the registry is. Only Client is needed.
type Config struct {
	Client *sdk.Client
	// Locality is where this program runs: instances in its zone are preferred.
	Locality discovery.Locality
	// Policy is one of discovery.LBPolicies, for services that have none of their own; p2c if empty.
	Policy string
	// Zone is that of DNS names, discovery.DefaultZone if empty.
	Zone   string
	Logger *slog.Logger
}

// Balancer knows the instances of all services. See the package comment.
type Balancer struct {
	cfg     Config
	catalog *catalog.Catalog

	mu struct {
		sync.Mutex
		targets map[Target]*target
		// linksWait runs from when the copies of other data centres are first needed; linksLate says that it has run out.
		linksWait *time.Timer
		linksLate bool
	}
}

// Open starts to follow the registry. It doesn't wait for the store; who asks for an instance does, until there is news.
func Open(ctx context.Context, cfg Config) (*Balancer, error) {
	b := &Balancer{cfg: cfg}
	b.cfg.Zone = cmp.Or(cfg.Zone, discovery.DefaultZone)
	b.mu.targets = map[Target]*target{}
	var err error
	b.catalog, err = catalog.Open(ctx, catalog.Config{Client: cfg.Client, Logger: cfg.Logger, OnChange: b.changed})
	if err != nil {
		return nil, err
	}
	return b, nil
}

// Close ends the following. What was known goes on being used.
func (b *Balancer) Close() { _ = b.catalog.Close() }

// changed is told by the catalog what is new.
func (b *Balancer) changed(c catalog.Change) {
	services := make(map[catalog.ServiceName]bool, len(c.Services))
	for _, s := range slices.Concat(c.Services, c.Far) {
		services[s] = true
	}
	all := c.Old == nil || c.Old.DC() != c.New.DC() || c.Old.LinksKnown() != c.New.LinksKnown()
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, t := range b.mu.targets {
		if all || services[catalog.ServiceName{NS: t.NS, Name: t.Service}] {
			b.updateLocked(t, c.New)
		}
	}
}

// target finds or makes what is known of a target. One that nobody serves is kept up to date only if it is followed: anybody
// may have the program ask for names that don't exist.
func (b *Balancer) target(of Target, followed bool) *target {
	b.mu.Lock()
	defer b.mu.Unlock()
	t := b.mu.targets[of]
	if t == nil {
		t = &target{Target: of}
		t.mu.group, t.mu.next = &group{}, make(chan struct{})
		if s := b.catalog.Snapshot(); s != nil {
			b.updateLocked(t, s)
			if g, _ := t.state(); !followed && g.known && len(g.endpoints) == 0 {
				return t
			}
		}
		b.mu.targets[of] = t
	}
	return t
}

// target is who requests go to.
type target struct {
	Target
	mu struct {
		sync.Mutex
		group *group
		next  chan struct{} // closed when there is another one
	}
}

func (t *target) size() int {
	g, _ := t.state()
	return len(g.endpoints)
}

func (t *target) state() (*group, <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.group, t.mu.next
}

// update takes over what the registry says. An address that stays keeps what is known of it. While the copies of other data centres
// are pending, a target without endpoints counts as not known yet.
func (t *target) update(s *catalog.Snapshot, cfg Config, pending bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	old := make(map[string]*endpoint, len(t.mu.group.endpoints))
	for _, e := range t.mu.group.endpoints {
		old[e.addr] = e
	}
	route, err := t.route(s)
	service := route.Whole.Service
	if route.Split != nil {
		service = s.Service(t.NS, t.Service) // the own policy holds wherever the traffic goes
	}
	g := &group{policy: cmp.Or(t.Policy, cfg.Policy), err: err}
	if service != nil {
		g.policy = cmp.Or(t.Policy, service.Policy.LBPolicy, cfg.Policy)
	}
	if route.Split == nil {
		t.fillLocked(g, service, cfg, old)
	}
	for _, at := range route.Split {
		part := &group{policy: g.policy}
		t.fillLocked(part, at.Service, cfg, old)
		g.sites = append(g.sites, site{part, at.DC, at.Share, t.mu.group.avoidedAt(at.DC)})
		for _, e := range part.endpoints {
			g.add(e)
		}
	}
	g.known = !pending || len(g.endpoints) > 0
	t.mu.group = g
	close(t.mu.next)
	t.mu.next = make(chan struct{})
}

// add adds an endpoint to a group that is being made. Two instances may have one address.
func (g *group) add(e *endpoint) {
	if !slices.Contains(g.endpoints, e) {
		g.endpoints = append(g.endpoints, e)
	}
}

// fillLocked gives a new group the endpoints of a service, from old where that has the address.
func (t *target) fillLocked(g *group, service *catalog.ServiceView, cfg Config, old map[string]*endpoint) {
	for i, at := range t.listeners(service) {
		o := offer{weight: max(float64(i.Weight(at)), leastWeight), priority: i.Instance.PriorityOrDefault(), distance: distance(&cfg.Locality, &i.Instance.Locality)}
		if i.Serving || i.Status == discovery.StatusCritical {
			g.whole[o.distance] += o.weight
		}
		if !i.Serving {
			continue
		}
		addr := address(at)
		e := old[addr]
		if e == nil {
			e = &endpoint{addr: addr}
			if t.mu.group.known {
				e.born = time.Now()
			}
			old[addr] = e
		}
		g.add(e)
		e.mu.Lock()
		e.offer = o
		e.mu.Unlock()
	}
}

// listeners yields the instances that have what is asked for, serving or not, with the endpoint that does.
func (t Target) listeners(s *catalog.ServiceView) iter.Seq2[*catalog.InstanceView, *discovery.Endpoint] {
	return func(yield func(*catalog.InstanceView, *discovery.Endpoint) bool) {
		if s == nil {
			return
		}
		for _, i := range s.Instances {
			if at := t.listener(i); at != nil && !yield(i, at) {
				return
			}
		}
	}
}

// listener is the endpoint of an instance that is asked for, nil if it has none.
func (t Target) listener(i *catalog.InstanceView) *discovery.Endpoint {
	if t.Tag != "" && !slices.Contains(i.Instance.Tags, t.Tag) {
		return nil
	}
	for k := range i.Instance.Endpoints {
		if e := &i.Instance.Endpoints[k]; (t.Port == "" || e.Name == t.Port) && cmp.Or(e.Proto, discovery.DefaultProto) == "tcp" {
			return e
		}
	}
	return nil
}

// unserved is the error for a target without instances. why is nil, or what is wrong with its data centre.
func (t Target) unserved(why error) error {
	if why != nil {
		return fmt.Errorf("%w: %s: %w", ErrNoInstance, t, why)
	}
	return fmt.Errorf("%w: %s", ErrNoInstance, t)
}

func distance(from, to *discovery.Locality) int {
	switch {
	case from.Zone == "" && from.Region == "", from.Zone != "" && from.Zone == to.Zone && from.Region == to.Region:
		return 0
	case from.Region != "" && from.Region == to.Region:
		return 1
	}
	return 2
}

func address(e *discovery.Endpoint) string {
	return net.JoinHostPort(e.Addr, strconv.FormatUint(uint64(e.Port), 10))
}

// next chooses an endpoint. Before the registry was read for the first time it waits for that.
func (t *target) next(ctx context.Context, usable func(*endpoint) bool) (*endpoint, error) {
	for {
		g, next := t.state()
		if e := g.choose(time.Now(), keyOf(ctx), usable); e != nil {
			return e, nil
		}
		if g.known {
			return nil, t.unserved(g.err)
		}
		select {
		case <-next:
		case <-ctx.Done():
			return nil, fmt.Errorf("the registry has not been read yet: %w", context.Cause(ctx))
		}
	}
}

// ended notes what became of a request, and keeps others away from who fails too often; never from more than half.
func (t *target) ended(e *endpoint, began time.Time, failed bool) {
	now := time.Now()
	if !e.end(now, now.Sub(began), failed) {
		return
	}
	g, _ := t.state()
	ejected := 0
	for _, e := range g.endpoints {
		if e.standing(now).ejected {
			ejected++
		}
	}
	if 2*(ejected+1) <= len(g.endpoints) {
		e.eject(now)
	}
}

// Lookup returns the addresses, as host:port, of the healthy instances of a service, such as "web" or "web.shop?port=http&tag=v2".
// It follows the service's failover policy as DNS does; "web?dc=eu" asks for one data centre.
func Lookup(ctx context.Context, c *sdk.Client, of string) ([]string, error) {
	t, err := ParseTarget(of)
	if err != nil {
		return nil, err
	}
	registry := discovery.NewRegistry(discovery.RegistryConfig{Store: c})
	policy, _, err := registry.GetService(ctx, t.NS, t.Service)
	if err != nil {
		return nil, err
	}
	records, rev, err := registry.List(ctx, t.NS, t.Service)
	if err != nil {
		return nil, err
	}
	policy.NS, policy.Name = t.NS, t.Service
	snap := catalog.FromRecords(rev, records).WithPolicy(policy)
	var denied error
	if dcs := t.others(snap); len(dcs) > 0 {
		switch linked, err := snap.ReadLinks(ctx, c, catalog.ServiceName{NS: t.NS, Name: t.Service}, dcs...); {
		case err == nil:
			snap = linked
		case t.DC == "" && errors.Is(err, sdk.ErrPermissionDenied):
			denied = fmt.Errorf("the copies of other data centres can't be read: %w", err) // the own instances are still found
		default:
			return nil, err
		}
	}
	route, err := t.route(snap)
	var addrs []string
	for i, at := range t.listeners(route.Whole.Service) {
		if i.Serving {
			addrs = append(addrs, address(at))
		}
	}
	if len(addrs) == 0 {
		return nil, t.unserved(cmp.Or(denied, err))
	}
	return addrs, nil
}

type key struct{}

// WithKey has all requests with the same key go to the same instance, where the policy is ring or maglev.
func WithKey(ctx context.Context, k string) context.Context { return context.WithValue(ctx, key{}, k) }

func keyOf(ctx context.Context) string {
	k, _ := ctx.Value(key{}).(string)
	return k
}
