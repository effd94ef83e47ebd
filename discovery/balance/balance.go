package balance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// usualLeaseTTL is the default TTL of the hosts' leases.
const usualLeaseTTL = 30 * time.Second

// ErrNoInstance is returned when no serving instance matches the target.
var ErrNoInstance = errors.New("balance: no serving instance")

// ErrNotFollowed is returned under catalog.FollowUsed if a service cannot be fetched.
var ErrNotFollowed = catalog.ErrNotFollowed

// Config configures a Balancer. Only Client is required.
type Config struct {
	Client *sdk.Client
	// Locality is the location of this program. Instances in its zone are preferred.
	Locality discovery.Locality
	// Policy is the policy for services that set none, one of those in the package comment. The
	// default is p2c.
	Policy string
	// Zone is the DNS zone of service names. The default is "muster.internal.".
	Zone string
	// Follow selects how much of the registry the balancer keeps. The default, catalog.FollowAll,
	// can find any service while the store is unreachable. With catalog.FollowUsed, the balancer
	// keeps only the services that it is asked for.
	Follow catalog.Scope
	// Services names services, such as "web" or "web.shop", that are followed from the start under
	// catalog.FollowUsed. Their first request then works even if the store has become unreachable.
	Services []string
	// NoProbes keeps the balancer from testing whether suspect instances accept connections. They then
	// get requests only while no instance is confirmed.
	NoProbes bool
	// NoStaleStart makes the first requests wait for a quorum. By default, a balancer that starts during
	// an outage uses the instances that a member or its agent last knew.
	NoStaleStart bool
	Logger       *slog.Logger
}

// A Balancer tracks the instances of services and distributes requests among them.
type Balancer struct {
	cfg     Config
	suffix  string // the zone in lower case, with a dot before it and none after it
	catalog *catalog.Catalog
	records customRecords

	mu struct {
		sync.Mutex
		targets map[Target]*target
		// linksWait limits how long requests wait for the replicas of other data centres. The timer
		// starts when a target first needs them. linksLate is set when it fires.
		linksWait *time.Timer
		linksLate bool
	}
}

// Open returns a Balancer that watches the registry. It does not wait for the store; requests block
// until the registry has been loaded, or fail if the client is not allowed to read it.
func Open(ctx context.Context, cfg Config) (*Balancer, error) {
	b := &Balancer{cfg: cfg}
	b.cfg.Zone = cmp.Or(cfg.Zone, registry.DefaultZone)
	b.suffix = "." + strings.TrimSuffix(strings.ToLower(b.cfg.Zone), ".")
	b.mu.targets = map[Target]*target{}
	named, err := parseTopics(cfg.Services)
	if err != nil {
		return nil, err
	}
	probe := catalog.ProbeAll
	if cfg.NoProbes {
		probe = catalog.ProbeNone
	}
	b.catalog, err = catalog.Open(ctx, catalog.Config{
		Client: cfg.Client, Logger: cfg.Logger, OnChange: b.onChange,
		Follow: cfg.Follow, LeaseTTL: usualLeaseTTL, Probe: probe, NoStaleStart: cfg.NoStaleStart,
	})
	if err != nil {
		return nil, err
	}
	b.catalog.Pin(named...) // until Close
	return b, nil
}

// Close stops watching the registry. Later requests use the last known instances.
func (b *Balancer) Close() {
	_ = b.catalog.Close()
	b.records.close()
}

// onChange updates the targets affected by a catalog change.
func (b *Balancer) onChange(c catalog.Change) {
	services := make(map[catalog.ServiceName]bool, len(c.Services))
	for _, s := range slices.Concat(slices.DeleteFunc(slices.Clone(c.Services), c.OutputOnly), c.Far) {
		services[s] = true
	}
	all := c.Old == nil || c.Old.DC() != c.New.DC() || c.Old.LinksKnown() != c.New.LinksKnown() || c.Old.Partial() != c.New.Partial()
	now := time.Now()
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, t := range b.mu.targets {
		if all || t.unfollowed.Load() || services[catalog.ServiceName{NS: t.NS, Name: t.Service}] {
			b.updateLocked(t, c.New)
		}
		b.dropIfUnusedLocked(t, now)
	}
}

// target returns the state of a target, creating it if needed. If the target has no instances, its
// state is cached only if longLived is set. Otherwise untrusted input could fill the cache with
// nonexistent names. A caller that sets longLived must call release.
func (b *Balancer) target(of Target, longLived bool) *target {
	b.mu.Lock()
	defer b.mu.Unlock()
	t := b.mu.targets[of]
	if t == nil {
		t = &target{Target: of}
		t.mu.group, t.mu.next = &group{}, make(chan struct{})
		if s := b.catalog.Snapshot(); s != nil {
			b.updateLocked(t, s)
			if g, _ := t.state(); !longLived && (t.unfollowed.Load() || g.known && len(g.endpoints) == 0) {
				return t
			}
		}
		b.mu.targets[of], t.unpin = t, b.catalog.Pin(of.topic())
	} else if t.unfollowed.Load() {
		b.updateLocked(t, b.catalog.Snapshot())
	}
	if longLived {
		t.holders++
	} else if b.cfg.Follow == catalog.FollowUsed {
		t.used = time.Now()
	}
	return t
}

// target holds the current endpoints of a Target.
type target struct {
	Target

	// unfollowed is set if the snapshot of the last update did not know the service.
	unfollowed atomic.Bool
	// fastest is the duration in nanoseconds of the fastest successful request, or 0.
	fastest atomic.Int64

	// Balancer.mu guards the next three fields.
	unpin   func()    // set if the target is cached
	holders int       // the number of gRPC resolvers that use the target
	used    time.Time // the time of the last HTTP request, under catalog.FollowUsed

	mu struct {
		sync.Mutex
		group  *group
		roster roster
		next   chan struct{} // closed when group is replaced
	}
}

func (t *target) state() (*group, <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.group, t.mu.next
}

// update rebuilds the target's endpoint group from the snapshot s. An address keeps its statistics
// until it is deregistered or its process restarts, except those of a [crashLoop].
//
// The argument pending is true while the replicas of other data centres are still loading. In that
// case, if the target has no endpoints, requests keep waiting because the group is not marked as
// known.
func (t *target) update(s *catalog.Snapshot, cfg Config, pending bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	old := t.mu.roster
	t.mu.roster = make(roster, len(old))
	of := t.widen(s)
	route, err := of.route(s)
	service := route.Whole.Service
	if route.Split != nil {
		service = s.Service(t.NS, t.Service) // the local policy also applies to remote instances
	}
	g := &group{policy: cmp.Or(t.Policy, cfg.Policy)}
	if service != nil {
		g.policy = cmp.Or(t.Policy, service.Policy.LBPolicy, cfg.Policy)
	}
	if route.Split == nil {
		t.fillLocked(g, of.listeners(service), cfg, old)
	}
	for _, at := range route.Split {
		part := &group{policy: g.policy}
		t.fillLocked(part, of.listeners(at.Service), cfg, old)
		avoidUntil := t.mu.group.avoidUntilOf(at.DC)
		if t.mu.roster.liftsPenalty(of.listeners(at.Service), old) {
			avoidUntil.Store(0) // the connection may have failed only because of the old process
		}
		g.sites = append(g.sites, site{part, at.DC, at.Share, avoidUntil})
		for _, e := range part.endpoints {
			g.add(e)
		}
	}
	t.mu.roster.keepDeparted(old, time.Now())
	if len(g.endpoints) == 0 {
		g.err = of.explainEmpty(service, err)
	}
	g.known = !pending || len(g.endpoints) > 0
	t.mu.group = g
	close(t.mu.next)
	t.mu.next = make(chan struct{})
}

// add adds e to a group under construction. It ignores duplicates, because two instances may share
// an address.
func (g *group) add(e *endpoint) {
	if !slices.Contains(g.endpoints, e) {
		g.endpoints = append(g.endpoints, e)
	}
}

// fillLocked enters instances in the target's roster, which replaces old, and adds the endpoints of
// the serving ones to a new group.
func (t *target) fillLocked(g *group, found listeners, cfg Config, old roster) {
	t.mu.roster.enter(found, old)
	for i, at := range found {
		o := placement{weight: max(float64(i.Weight(at)), leastWeight), priority: i.Instance.PriorityOrDefault(), distance: distance(&cfg.Locality, &i.Instance.Locality)}
		if i.Serving || i.Status == registry.StatusCritical || i.Status == registry.StatusSuspect {
			g.totalWeight[o.distance] += o.weight
		}
		if !i.Serving {
			continue
		}
		e := t.mu.roster[hostPort{at.Addr, at.Port}].endpoint
		previous := old[hostPort{at.Addr, at.Port}]
		g.add(e)
		e.mu.Lock()
		e.placement = o
		if t.mu.group.known && (e != previous.endpoint || !previous.serving) {
			e.added = time.Now()
		}
		e.mu.Unlock()
	}
}

// noInstanceError returns the error for a target without instances. cause, if not nil, explains why
// there are none.
func (t Target) noInstanceError(cause error) error {
	if cause != nil {
		return fmt.Errorf("%w: %s: %w", ErrNoInstance, t, cause)
	}
	return fmt.Errorf("%w: %s", ErrNoInstance, t)
}

func distance(from *discovery.Locality, to *registry.Locality) int {
	switch {
	case from.Zone == "" && from.Region == "", from.Zone != "" && from.Zone == to.Zone && from.Region == to.Region:
		return 0
	case from.Region != "" && from.Region == to.Region:
		return 1
	}
	return 2
}

func address(e *registry.Endpoint) string {
	return net.JoinHostPort(e.Addr, strconv.FormatUint(uint64(e.Port), 10))
}

// next chooses an endpoint. It blocks until the registry has been loaded.
func (t *target) next(ctx context.Context, usable func(*endpoint) bool) (*endpoint, error) {
	for {
		g, next := t.state()
		if e := g.choose(time.Now(), keyOf(ctx), usable); e != nil {
			return e, nil
		}
		if g.known {
			return nil, t.noInstanceError(g.err)
		}
		select {
		case <-next:
		case <-ctx.Done():
			return nil, fmt.Errorf("the registry has not been read yet: %w", context.Cause(ctx))
		}
	}
}

// Lookup returns the addresses, as host:port, of the healthy instances of a service, such as "web"
// or "web.shop?port=http&tag=v2". Like DNS, it omits standbys and follows the service's failover
// policy; "web?dc=eu" selects one data centre.
func Lookup(ctx context.Context, c *sdk.Client, of string) ([]string, error) {
	t, err := ParseTarget(of)
	if err != nil {
		return nil, err
	}
	t.ports = namedPort
	reg := registry.New(registry.Config{Store: c})
	policy, _, err := reg.GetService(ctx, t.NS, t.Service)
	if err != nil {
		return nil, err
	}
	records, rev, err := reg.List(ctx, t.NS, t.Service)
	if err != nil {
		return nil, err
	}
	policy.NS, policy.Name = t.NS, t.Service
	snap := catalog.FromRecords(rev, records).WithPolicy(policy)
	var denied error
	if dcs := t.remoteDCs(snap); len(dcs) > 0 {
		switch linked, err := snap.ReadLinks(ctx, c, catalog.ServiceName{NS: t.NS, Name: t.Service}, dcs...); {
		case err == nil:
			snap = linked
		case t.DC == "" && errors.Is(err, sdk.ErrPermissionDenied):
			// Continue, so that the local instances are still returned.
			denied = fmt.Errorf("cannot read the replicas of other data centres: %w", err)
		default:
			return nil, err
		}
	}
	route, err := t.route(snap)
	addrs := t.bestAddresses(route.Whole.Service)
	if len(addrs) == 0 {
		return nil, t.noInstanceError(cmp.Or(denied, t.explainEmpty(route.Whole.Service, err)))
	}
	return addrs, nil
}

type hashKey struct{}

// WithKey returns a context with the hash key k. Under the ring and maglev policies, requests with
// the same key go to the same instance.
func WithKey(ctx context.Context, k string) context.Context {
	return context.WithValue(ctx, hashKey{}, k)
}

func keyOf(ctx context.Context) string {
	k, _ := ctx.Value(hashKey{}).(string)
	return k
}
