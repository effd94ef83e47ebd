package balance

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"net/http"
	"net/http/httptrace"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry/dnsname"
)

// avoidFor is how long a remote data centre has the lowest priority after a connection to it has
// failed. If the data centre is dead, this is long enough for its replica to be marked stale.
const avoidFor = time.Minute

// A site holds those endpoints of a group that are in one data centre.
type site struct {
	*group
	dc    string
	share float64
	// avoidUntil is the Unix time in nanoseconds until which the site has the lowest priority. It
	// is a pointer so that the value survives when the group is rebuilt.
	avoidUntil *atomic.Int64
}

// route returns the data centres to which the target's traffic goes. Its sites include standbys.
func (t Target) route(s *catalog.Snapshot) (catalog.Route, error) {
	matches := func(i *catalog.InstanceView) bool { return t.listener(i) != nil }
	if t.DC == "" && dnsname.Parse(t.host).ID == "" { // an instance's name never fails over
		route := s.RouteWithStandbys(t.NS, t.Service, matches)
		return route, route.Err
	}
	remote, err := dnsname.SnapshotIn(s, cmp.Or(t.DC, s.DC(), dnsname.ConsulDC))
	if err != nil {
		return catalog.Route{}, err
	}
	service := remote.Lookup(t.NS, t.Service).WithStandbys().Select(matches)
	route := catalog.Route{Whole: catalog.Site{Service: service}}
	if link, _ := s.Link(t.DC); link.Stale {
		route.StaleSince = link.Heard
	} else if route.Whole.Service != nil {
		route.StaleSince = route.Whole.Service.RetainedSince
	}
	return route, nil
}

// Staleness returns 0 if the balancer's instances for a target are known to be current, and
// otherwise their age. Instances are stale if the store is unreachable, if they come from a stale
// replica of another data centre, or if they were retained from before a restore of the cluster.
// The balancer keeps using stale instances, however old they are.
func (b *Balancer) Staleness(of Target) time.Duration {
	age, s := b.catalog.Staleness(), b.catalog.Snapshot()
	if s == nil || !s.Knows(of.topic()) {
		return max(age, 1)
	}
	route, err := of.widen(s).route(s)
	if err != nil {
		return max(age, 1)
	}
	for _, since := range []time.Time{route.StaleSince, route.UnheardSince} {
		if !since.IsZero() {
			age = max(age, time.Since(since), 1)
		}
	}
	return age
}

// remoteDCs returns the other data centres that may serve t.
func (t Target) remoteDCs(s *catalog.Snapshot) []string {
	if v := s.Service(t.NS, t.Service); t.DC == "" && v != nil {
		return v.Policy.Failover
	}
	if t.DC != "" && t.DC != s.DC() {
		return []string{t.DC}
	}
	return nil
}

// updateLocked updates a target from the snapshot s. The first time that a target needs the
// replicas of other data centres, updateLocked starts loading them. Requests wait up to loadTimeout
// for the replicas to load. If s does not know the service, the target keeps its endpoints.
func (b *Balancer) updateLocked(t *target, s *catalog.Snapshot) {
	known := s.Knows(t.topic())
	t.unfollowed.Store(!known)
	if !known {
		return
	}
	missing := !s.LinksKnown() && len(t.remoteDCs(s)) > 0
	if missing && b.mu.linksWait == nil {
		b.catalog.FollowLinks()
		b.mu.linksWait = time.AfterFunc(loadTimeout, func() {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.mu.linksLate = true
			for _, t := range b.mu.targets {
				b.updateLocked(t, b.catalog.Snapshot())
			}
		})
	}
	t.update(s, b.cfg, missing && !b.mu.linksLate)
}

// avoidUntilOf returns the avoidUntil value of the site in dc, or a new one if there is no such
// site.
func (g *group) avoidUntilOf(dc string) *atomic.Int64 {
	for _, s := range g.sites {
		if s.dc == dc {
			return s.avoidUntil
		}
	}
	return new(atomic.Int64)
}

// chooseSite picks a site at random, weighted by share, and returns one of its endpoints. If that
// site has no usable endpoint, the other sites are tried in circular order. Unless the key decides,
// the sites that have a share are equals, so a ready endpoint in any of them is preferred.
func (g *group) chooseSite(now time.Time, key string, usable, ready func(*endpoint) bool) *endpoint {
	at := rand.Float64()
	if g.isKeyed(key) {
		at = float64(xxhash.Sum64String(key)>>11) / (1 << 53)
	}
	first := max(0, slices.IndexFunc(g.sites, func(s site) bool { at -= s.share; return at < 0 }))
	healthy := func(e *endpoint) bool { return usable(e) && !e.candidate(now).ejected }
	var connecting *endpoint
	for i := range g.sites {
		s := g.sites[(first+i)%len(g.sites)]
		if s.avoidUntil.Load() > now.UnixNano() || (connecting != nil && s.share == 0) {
			continue
		}
		e := s.chooseReady(now, key, healthy, ready)
		if e != nil && (ready(e) || g.isKeyed(key)) {
			return e
		}
		connecting = cmp.Or(connecting, e)
	}
	if connecting != nil {
		return connecting
	}

	for _, s := range g.sites {
		if e := s.chooseReady(now, key, usable, ready); e != nil {
			return e
		}
	}
	return nil
}

// watchDial traces whether a request to a failover endpoint gets a connection. The caller passes
// the request's error to the returned function. If no connection was made, that function lowers the
// priority of the endpoint's data centre.
func (t *target) watchDial(e *endpoint, r *http.Request) (*http.Request, func(error)) {
	g, _ := t.state()
	i := slices.IndexFunc(g.sites, func(s site) bool { return s.dc != "" && slices.Contains(s.endpoints, e) })
	if i < 0 {
		return r, func(error) {}
	}
	var connected atomic.Bool
	ctx := httptrace.WithClientTrace(r.Context(), &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }})
	return r.WithContext(ctx), func(err error) {
		if err != nil && !connected.Load() && !errors.Is(err, context.Canceled) {
			g.sites[i].avoidUntil.Store(time.Now().Add(avoidFor).UnixNano())
		}
	}
}
