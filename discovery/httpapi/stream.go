package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/budget"
	"github.com/musterhq/muster/internal/httpx"
	"github.com/musterhq/muster/internal/simbug"
	"github.com/musterhq/muster/sdk"
)

// maxWatched bounds the services of one stream.
const maxWatched = 256

// watch streams several services.
func (a *API) watch(w http.ResponseWriter, q *http.Request) error {
	f, err := newFilter(q)
	if err != nil {
		return err
	}
	names, err := named(q.URL.Query()["service"])
	if err != nil {
		return err
	}
	return a.stream(w, q, names, f)
}

// named are the services that a query names, each once.
func named(services []string) ([]catalog.ServiceName, error) {
	var names []catalog.ServiceName
	for _, s := range services {
		ns, svc, err := discovery.ParseService(s)
		if err != nil {
			return nil, err
		}
		if n := (catalog.ServiceName{NS: ns, Name: svc}); !slices.Contains(names, n) {
			names = append(names, n)
		}
	}
	if len(names) == 0 || len(names) > maxWatched {
		return nil, httpx.Errorf(http.StatusBadRequest, "service: %d are named: name 1 to %d, each as service=NAME", len(names), maxWatched)
	}
	return names, nil
}

// follower is one stream: what its client has been told.
type follower struct {
	api    *API
	events httpx.EventStream
	q      *http.Request
	names  []catalog.ServiceName
	filter filter

	least int64 // the first snapshot shows this revision or a later one
	rev   int64 // everything up to here has been told; 0: nothing has
	// known is what the client has of each service, at the place of its name; sees is what he may see of it.
	known [][]*catalog.InstanceView
	sees  []sight
	reset bool // the next snapshot replaces what the client has from an earlier stream

	history historyTag // the hash of the history that rev belongs to, if it is known
	// tagged is set if the client asked for event IDs that name the history.
	tagged bool
	// withheld marks the services whose snapshot is still due, because their result is not loaded.
	withheld []bool
	// stale marks the services that the client was last told are stale.
	stale []bool
}

// stream sends a snapshot and then changes until the client leaves.
func (a *API) stream(w http.ResponseWriter, q *http.Request, names []catalog.ServiceName, f filter) error {
	least, err := minRev(q)
	if err != nil {
		return err
	}
	ctx := withDC(a.cfg.Stand(q.Context()), dcOf(q.Context()))
	s := &follower{api: a, events: httpx.EventStream{W: w}, q: q, names: names, filter: f, least: least, known: make([][]*catalog.InstanceView, len(names))}
	s.withheld, s.stale = make([]bool, len(names)), make([]bool, len(names))
	if s.tagged, err = boolParam(q, "history_ids"); err != nil {
		return err
	}
	if err := s.look(ctx); err != nil {
		return err
	}
	if dc := dcOf(ctx); dc != "" {
		if _, err := a.cfg.Source.Snapshot().In(dc); err != nil {
			return err
		}
	}
	if err := a.setAge(w, dcOf(ctx), freshness{}); err != nil {
		return err
	}
	l, leave := a.hub.join(names, q.RemoteAddr)
	defer leave()
	s.catchUp(ctx)
	if err := s.resume(ctx); err != nil {
		return err
	}
	if err := s.look(ctx); err != nil {
		return err
	}
	s.events.Start()
	beat := time.NewTicker(a.cfg.Heartbeat)
	defer beat.Stop()
	idle := true // who comes back and has missed nothing is answered, too
	for {
		if err := s.tell(ctx, idle); err != nil {
			return nil //nolint:nilerr // the client is gone, or may no longer see this: the stream is all that he hears
		}
		budget.Yield(ctx)
		l.told.Store(s.rev)
		select {
		case <-l.woken:
			idle = false
		case <-beat.C:
			idle = true
		case <-ctx.Done():
			return nil
		}
	}
}

// look finds out what the client may see by now.
func (s *follower) look(ctx context.Context) (err error) {
	s.sees, err = s.api.sights(ctx, s.names)
	return err
}

// catchUp has the first snapshot show all that was acknowledged before the stream was asked for. A revision that the store hasn't
// reached is another history's.
func (s *follower) catchUp(ctx context.Context) {
	if s.api.fresh(ctx) {
		s.least = 0
	}
}

// resume finds out what a client has that comes back with the id of the last event it got.
func (s *follower) resume(ctx context.Context) error {
	id := cmp.Or(s.q.Header.Get("Last-Event-ID"), s.q.URL.Query().Get("rev"))
	if id == "" {
		return nil
	}
	from, err := parsePosition(id)
	if err != nil {
		return err
	}
	rev, snap := from.rev, s.api.cfg.Source.Snapshot()
	if s.reset = from.history == 0 && s.api.issued.ambiguous(position{rev, s.api.storeHistory()}); s.reset {
		return nil
	}
	if s.reset = from.conflicts(s.api.storeHistory()) || snap != nil && from.conflicts(hashHistory(snap.History())); s.reset {
		return nil
	}
	for i, n := range s.names {
		if s.reset = s.mayHaveFar(ctx, snap, n, rev) || snap != nil && retained(snap.Service(n.NS, n.Name)).age > 0; s.reset {
			return nil
		}
		then := snap
		if snap == nil || rev > snap.Rev() || rev < snap.ServiceRev(n.NS, n.Name) {
			then, err = s.api.stored(ctx, n, rev)
			if errors.Is(err, sdk.ErrCompacted) || errors.Is(err, sdk.ErrFutureRevision) {
				s.reset = true // that history is gone, or is another's
				return nil
			}
			if err != nil {
				return err
			}
		}
		s.known[i] = s.filter.choose(then.Service(n.NS, n.Name), s.sees[i])
		if simbug.On(simbug.ResumedAsNew) {
			s.known[i] = s.filter.choose(snap.Service(n.NS, n.Name), s.sees[i])
		}
	}
	s.rev, s.history = rev, cmp.Or(from.history, s.api.storeHistory())
	return nil
}

// tell sends what the client doesn't know yet; if there is nothing and the stream is idle, a sign of life. All events of
// one revision go out together and only the last has the id: who loses the connection in between gets them again.
func (s *follower) tell(ctx context.Context, idle bool) error {
	snap := s.api.cfg.Source.Snapshot()
	if idle && snap != nil && snap.Rev() < s.least {
		s.catchUp(ctx)
		snap = s.api.cfg.Source.Snapshot()
	}
	if err := s.look(ctx); err != nil { // after the state is taken: see sight
		return err
	}
	if snap == nil || s.rev == 0 && snap.Rev() < s.least {
		return s.events.Comment("the services are not known yet") // a browser gives up for good on any answer but 200
	}
	sites, err := s.sites(ctx, snap)
	if err != nil {
		_ = s.events.Comment(textOf(err)) // the stream ends either way
		return err
	}
	history := hashHistory(snap.History())
	if (position{s.rev, s.history}).conflicts(history) {
		s.rev, s.reset = 0, true
	}
	s.history = cmp.Or(history, s.history)
	restart := s.rev == 0 || snap.Rev() < s.rev && idle && s.wentBack(ctx)
	if restart {
		for i := range s.withheld {
			s.withheld[i] = true
		}
	}
	var out bytes.Buffer
	if restart || snap.Rev() >= s.rev {
		if err := s.awaitTurnIfLarge(ctx, sites); err != nil {
			_ = s.events.Comment(textOf(err)) // the stream ends either way
			return err
		}
		s.update(&out, snap, sites)
	}
	if out.Len() == 0 && !slices.Contains(s.withheld, false) {
		return s.events.Comment(textOf(cmp.Or(sites[0].err, errLinksUnread))) // a bookmark would claim that the client is up to date
	}
	s.bookmark(&out, sites, idle)
	if out.Len() == 0 {
		return nil
	}
	out.Truncate(out.Len() - 1) // the empty line that ends the last event
	fmt.Fprintf(&out, "id: %s\n\n", s.position(snap))
	return s.events.Send(out.Bytes())
}

// position returns the ID of the last event.
func (s *follower) position(snap *catalog.Snapshot) position {
	for i, n := range s.names {
		if s.withheld[i] || retained(snap.Service(n.NS, n.Name)).age > 0 {
			return position{s.rev, noReplay}
		}
	}
	if s.tagged {
		return position{s.rev, s.history}
	}
	s.api.issued.add(position{s.rev, s.history})
	return position{rev: s.rev}
}

// bookmark appends a bookmark if the stream is idle, or if a service has become stale or current
// and no other event has reported that.
func (s *follower) bookmark(out *bytes.Buffer, sites []site, idle bool) {
	var all freshness
	due := idle && out.Len() == 0
	for i, at := range sites {
		if !s.withheld[i] {
			stale := at.fresh.seconds() > 0
			all, due, s.stale[i] = all.with(at.fresh), due || stale != s.stale[i], stale
		}
	}
	if due {
		httpx.AppendEvent(out, "bookmark", "", Bookmark{Rev: s.rev, Age: all.seconds()})
	}
}

// sites finds the site of each service. It returns an error if the stream must end because its
// source is too old. A data centre that was forgotten has no instances.
func (s *follower) sites(ctx context.Context, snap *catalog.Snapshot) ([]site, error) {
	snap, err := snap.In(dcOf(ctx))
	if errors.Is(err, catalog.ErrUnknownDC) {
		snap = catalog.NewSnapshot(0)
	} else if err != nil {
		return nil, err
	}
	source := s.api.sourceFreshness(dcOf(ctx))
	sites := make([]site, len(s.names))
	for i, n := range s.names {
		at := s.api.route(ctx, snap, n, s.filter, s.sees[i])
		if at.fresh = at.fresh.with(source); at.err != nil {
			// The removal of the last local instance must be sent, but the result is incomplete.
			at.fresh.unheard = max(at.fresh.unheard, 1)
		}
		if err := s.api.checkAge(at.fresh); err != nil {
			return nil, err
		}
		sites[i] = at
	}
	return sites, nil
}

// wentBack tells why the client is ahead of this member's catalog: the store was restored to an earlier state, or, as most
// often, revisions were spent elsewhere and he comes from a member that has heard of them.
func (s *follower) wentBack(ctx context.Context) bool {
	_, err := s.api.cfg.Client.Get(asMember(ctx), instancesOf(s.names[0]), sdk.WithRev(s.rev))
	s.reset = errors.Is(err, sdk.ErrFutureRevision)
	return s.reset
}

// update appends a snapshot of each service that is due for one, and the changes of the others.
// A service whose result is not loaded yet does not delay the rest.
func (s *follower) update(out *bytes.Buffer, snap *catalog.Snapshot, sites []site) {
	for i, n := range s.names {
		at := sites[i]
		now, age, before := s.filter.choose(at.Service, at.sees), at.fresh.seconds(), out.Len()
		if simbug.On(simbug.LastUntold) && len(now) == 0 && !s.withheld[i] {
			now = s.known[i]
		}
		switch {
		case !s.withheld[i]:
			c := Change{Service: n.Name, Namespace: n.NS, Rev: snap.Rev(), Age: age}
			if c.Changed, c.Removed = at.sees.difference(s.known[i], now); len(c.Changed)+len(c.Removed) > 0 {
				httpx.AppendEvent(out, "change", "", c)
			}
		case at.err == nil:
			httpx.AppendEvent(out, "snapshot", "", Service{Service: n.Name, Namespace: n.NS, Rev: snap.Rev(), Reset: s.reset, Age: age, Instances: at.sees.describe(now)})
			s.withheld[i] = false
		}
		if s.known[i] = now; out.Len() > before {
			s.stale[i] = age > 0
		}
	}
	s.rev, s.reset = snap.Rev(), s.reset && slices.Contains(s.withheld, true)
}

// difference walks two lists that are sorted by id.
func (s sight) difference(old, now []*catalog.InstanceView) (changed []Instance, removed []string) {
	for len(old)+len(now) > 0 {
		switch {
		case len(now) == 0 || len(old) > 0 && old[0].Instance.ID < now[0].Instance.ID:
			removed = append(removed, old[0].Instance.ID)
			old = old[1:]
		case len(old) == 0 || now[0].Instance.ID < old[0].Instance.ID:
			changed = append(changed, s.found(now[0]))
			now = now[1:]
		default:
			if old[0] != now[0] && !s.same(old[0], now[0]) {
				changed = append(changed, s.found(now[0]))
			}
			old, now = old[1:], now[1:]
		}
	}
	return changed, removed
}

// same tells that a client sees no difference. A record read from history has another pointer and may have another revision.
func (s sight) same(a, b *catalog.InstanceView) bool {
	x, y := s.found(a), s.found(b)
	x.Rev, y.Rev = 0, 0
	p, err := json.Marshal(x)
	r, err2 := json.Marshal(y)
	return err == nil && err2 == nil && bytes.Equal(p, r)
}
