package balance

import (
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
)

// avoidance is how long another data centre comes last after a connection to it has failed. By then the copy of a dead one is stale.
const avoidance = time.Minute

// site is the part of a group that is in one data centre.
type site struct {
	*group
	dc    string
	share float64
	// avoided is until when the site comes last, in nanoseconds since 1970. It is handed on from group to group.
	avoided *atomic.Int64
}

// route finds the data centres that serve a target.
func (t Target) route(s *catalog.Snapshot) (catalog.Route, error) {
	if t.DC == "" {
		route := s.Route(t.NS, t.Service, func(i *catalog.InstanceView) bool { return t.listener(i) != nil })
		return route, route.Err
	}
	there, err := s.In(t.DC)
	if err != nil {
		return catalog.Route{}, err
	}
	route := catalog.Route{Whole: catalog.Site{Service: there.Service(t.NS, t.Service)}}
	if link, _ := s.Link(t.DC); link.Stale {
		route.StaleSince = link.Heard
	} else if route.Whole.Service != nil {
		route.StaleSince = route.Whole.Service.RetainedSince
	}
	return route, nil
}

// Staleness returns 0 if the balancer's instances for a target are known to be current, and
// otherwise their age. They are stale while the store is unreachable, while they come from a stale
// copy of another data centre, and while they are retained after a restore. The balancer keeps
// using stale instances, however old they are.
func (b *Balancer) Staleness(of Target) time.Duration {
	age, s := b.catalog.Staleness(), b.catalog.Snapshot()
	if s == nil {
		return max(age, 1)
	}
	route, err := of.route(s)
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

// others lists the other data centres that may serve a target.
func (t Target) others(s *catalog.Snapshot) []string {
	if v := s.Service(t.NS, t.Service); t.DC == "" && v != nil {
		return v.Policy.Failover
	}
	if t.DC != "" && t.DC != s.DC() {
		return []string{t.DC}
	}
	return nil
}

// updateLocked brings a target up to date. The copies of other data centres are followed from when the first target needs them, and
// requests wait a short while for their first reading.
func (b *Balancer) updateLocked(t *target, s *catalog.Snapshot) {
	missing := !s.LinksKnown() && len(t.others(s)) > 0
	if missing && b.mu.linksWait == nil {
		b.catalog.FollowLinks()
		b.mu.linksWait = time.AfterFunc(unread, func() {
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

// avoidedAt returns the mark of a data centre, a new one if the group has no site there.
func (g *group) avoidedAt(dc string) *atomic.Int64 {
	for _, s := range g.sites {
		if s.dc == dc {
			return s.avoided
		}
	}
	return new(atomic.Int64)
}

// chooseSite draws a site by share and picks an endpoint there. If that site has none, the sites after it follow, then those before.
func (g *group) chooseSite(now time.Time, key string, usable func(*endpoint) bool) *endpoint {
	at := rand.Float64()
	if key != "" && (g.policy == "ring" || g.policy == "maglev") {
		at = float64(xxhash.Sum64String(key)>>11) / (1 << 53)
	}
	first := max(0, slices.IndexFunc(g.sites, func(s site) bool { at -= s.share; return at < 0 }))
	well := func(e *endpoint) bool { return usable(e) && !e.standing(now).ejected }
	for i := range g.sites {
		if s := g.sites[(first+i)%len(g.sites)]; s.avoided.Load() <= now.UnixNano() {
			if e := s.choose(now, key, well); e != nil {
				return e
			}
		}
	}
	for _, s := range g.sites {
		if e := s.choose(now, key, usable); e != nil {
			return e
		}
	}
	return nil
}

// watchDial prepares a request to an endpoint that a service has failed over to. The function takes the request's error, and has the
// endpoint's data centre avoided if no connection was made.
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
			g.sites[i].avoided.Store(time.Now().Add(avoidance).UnixNano())
		}
	}
}
