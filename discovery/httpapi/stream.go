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
	"strconv"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/simbug"
	"github.com/musterhq/muster/sdk"
)

const (
	// writeTime is how long a client may take no bytes before its stream ends. It comes back with the last id.
	writeTime = 30 * time.Second
	// maxWatched bounds the services of one stream.
	maxWatched = 256
)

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
		return nil, refuse(http.StatusBadRequest, "service: %d are named: name 1 to %d, each as service=NAME", len(names), maxWatched)
	}
	return names, nil
}

// follower is one stream: what its client has been told.
type follower struct {
	api    *API
	w      http.ResponseWriter
	q      *http.Request
	names  []catalog.ServiceName
	filter filter

	least int64 // the first snapshot shows this revision or a later one
	rev   int64 // everything up to here has been told; 0: nothing has
	// known is what the client has of each service, at the place of its name; sees is what he may see of it.
	known [][]*catalog.InstanceView
	sees  []sight
	reset bool // the next snapshot replaces what the client has from an earlier stream
}

// stream sends a snapshot and then changes until the client leaves.
func (a *API) stream(w http.ResponseWriter, q *http.Request, names []catalog.ServiceName, f filter) error {
	least, err := minRev(q)
	if err != nil {
		return err
	}
	ctx := withDC(a.cfg.Stand(q.Context()), dcOf(q.Context()))
	s := &follower{api: a, w: w, q: q, names: names, filter: f, least: least, known: make([][]*catalog.InstanceView, len(names))}
	if err := s.look(ctx); err != nil {
		return err
	}
	if dc := dcOf(ctx); dc != "" {
		if _, err := a.cfg.Source.Snapshot().In(dc); err != nil {
			return err
		}
		a.age(w, dc)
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
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Accel-Buffering", "no") // nginx would hold events back
	beat := time.NewTicker(a.cfg.Heartbeat)
	defer beat.Stop()
	idle := true // who comes back and has missed nothing is answered, too
	for {
		if err := s.tell(ctx, idle); err != nil {
			return nil //nolint:nilerr // the client is gone, or may no longer see this: the stream is all that he hears
		}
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
	rev, err := strconv.ParseInt(id, 10, 64)
	if err != nil || rev < 1 {
		return refuse(http.StatusBadRequest, "revision %q is none: come back with the id of the last event, or without", id)
	}
	snap := s.api.cfg.Source.Snapshot()
	for i, n := range s.names {
		if s.reset = s.mayHaveFar(ctx, snap, n, rev); s.reset {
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
	s.rev = rev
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
		return s.send([]byte(": the services are not known yet\n\n")) // a browser gives up for good on any answer but 200
	}
	sites, unheard := s.sites(ctx, snap)
	var out bytes.Buffer
	switch {
	case s.rev == 0, snap.Rev() < s.rev && idle && s.wentBack(ctx):
		s.snapshot(&out, snap, sites)
	case snap.Rev() >= s.rev:
		s.changes(&out, snap, sites)
	}
	if out.Len() == 0 && idle {
		event(&out, "bookmark", Bookmark{Rev: s.rev, Age: int64(unheard / time.Second)})
	}
	if out.Len() == 0 {
		return nil
	}
	out.Truncate(out.Len() - 1) // the empty line that ends the last event
	fmt.Fprintf(&out, "id: %d\n\n", s.rev)
	return s.send(out.Bytes())
}

// sites finds the site of each service, and the age of the oldest stale copy among them. A data centre that was forgotten or has
// expired has no instances.
func (s *follower) sites(ctx context.Context, snap *catalog.Snapshot) (sites []site, unheard time.Duration) {
	snap, err := snap.In(dcOf(ctx))
	if err != nil {
		snap = catalog.NewSnapshot(0)
	}
	sites = make([]site, len(s.names))
	for i, n := range s.names {
		sites[i] = s.api.route(ctx, snap, n, s.filter, s.sees[i])
		unheard = max(unheard, s.api.unheard(sites[i].DC))
	}
	return sites, unheard
}

// wentBack tells why the client is ahead of this member's catalog: the store was restored to an earlier state, or, as most
// often, revisions were spent elsewhere and he comes from a member that has heard of them.
func (s *follower) wentBack(ctx context.Context) bool {
	_, err := s.api.cfg.Client.Get(asMember(ctx), instancesOf(s.names[0]), sdk.WithRev(s.rev))
	s.reset = errors.Is(err, sdk.ErrFutureRevision)
	return s.reset
}

func (s *follower) send(b []byte) error {
	control := http.NewResponseController(s.w)
	// A connection without deadlines is a test's.
	_ = control.SetWriteDeadline(time.Now().Add(writeTime))
	if _, err := s.w.Write(b); err != nil {
		return err
	}
	return control.Flush()
}

func event(out *bytes.Buffer, name string, data any) {
	b, err := json.Marshal(data)
	if err != nil {
		b = []byte("{}") // not reached: the bodies are plain values
	}
	fmt.Fprintf(out, "event: %s\ndata: %s\n\n", name, b)
}

// snapshot tells everything.
func (s *follower) snapshot(out *bytes.Buffer, snap *catalog.Snapshot, sites []site) {
	for i, n := range s.names {
		s.known[i] = s.filter.choose(sites[i].Service, sites[i].sees)
		event(out, "snapshot", Service{Service: n.Name, Namespace: n.NS, Rev: snap.Rev(), Reset: s.reset, Instances: sites[i].sees.describe(s.known[i])})
	}
	s.rev, s.reset = snap.Rev(), false
}

// changes tells the difference between what the client has and what there is.
func (s *follower) changes(out *bytes.Buffer, snap *catalog.Snapshot, sites []site) {
	for i, n := range s.names {
		now := s.filter.choose(sites[i].Service, sites[i].sees)
		if simbug.On(simbug.LastUntold) && len(now) == 0 {
			now = s.known[i]
		}
		c := Change{Service: n.Name, Namespace: n.NS, Rev: snap.Rev()}
		c.Changed, c.Removed = sites[i].sees.difference(s.known[i], now)
		if s.known[i] = now; len(c.Changed)+len(c.Removed) > 0 {
			event(out, "change", c)
		}
	}
	s.rev = snap.Rev()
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
