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

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// maxWatched limits the number of services on one stream.
const maxWatched = 256

// watch streams several services.
func (a *API) watch(w http.ResponseWriter, q *http.Request) error {
	f, err := newFilter(q)
	if err != nil {
		return err
	}
	names, err := parseServices(q.URL.Query()["service"])
	if err != nil {
		return err
	}
	return a.stream(w, q, names, f)
}

// parseServices parses the service parameters of a query and removes duplicates.
func parseServices(services []string) ([]catalog.ServiceName, error) {
	var names []catalog.ServiceName
	for _, s := range services {
		ns, svc, err := registry.ParseService(s)
		if err != nil {
			return nil, err
		}
		if n := (catalog.ServiceName{NS: ns, Name: svc}); !slices.Contains(names, n) {
			names = append(names, n)
		}
	}
	if len(names) == 0 || len(names) > maxWatched {
		return nil, httpx.Errorf(http.StatusBadRequest, "service: got %d names: specify 1 to %d, each as service=NAME", len(names), maxWatched)
	}
	return names, nil
}

// A follower holds the state of one stream, including the data that its client has received.
type follower struct {
	api    *API
	events httpx.EventStream
	q      *http.Request
	names  []catalog.ServiceName
	topics []catalog.Topic // the topics of names
	filter filter
	// synced is set once the source has known all of the topics.
	synced bool

	minRev int64 // the minimum revision of the first snapshot
	rev    int64 // the revision sent to the client; 0 before the first snapshot
	// The field known holds, for each service, the instances that the client has received. The
	// field visible holds the instance fields that the client may see. Both slices have one element
	// for each element of the field names.
	known   [][]*catalog.InstanceView
	visible []visibility
	// If reset is set, the next snapshot replaces the data that the client received on an earlier
	// stream.
	reset bool

	history historyTag // the hash of the history ID that rev belongs to, or 0 if unknown
	// tagged is set unless the client requested event IDs without the history tag.
	tagged bool
	// withheld marks the services whose snapshot has not been sent yet, because their data is not
	// loaded.
	withheld []bool
	// stale marks the services that were last reported to the client as stale.
	stale []bool
}

// stream sends a snapshot of the services, and then sends their changes until the client
// disconnects.
func (a *API) stream(w http.ResponseWriter, q *http.Request, names []catalog.ServiceName, f filter) error {
	least, err := minRev(q)
	if err != nil {
		return err
	}
	ctx := a.cfg.Stand(q.Context())
	s := &follower{api: a, events: httpx.EventStream{W: w}, q: q, names: names, topics: topicsOf(names...), filter: f, minRev: least, known: make([][]*catalog.InstanceView, len(names))}
	s.withheld, s.stale = make([]bool, len(names)), make([]bool, len(names))
	if s.tagged, err = boolParam(q, "history_ids"); err != nil {
		return err
	}
	s.tagged = s.tagged || q.URL.Query().Get("history_ids") == ""
	if err := s.authorize(ctx); err != nil {
		return err
	}
	if err := a.checkDC(dcOf(q)); err != nil {
		return err
	}
	if err := a.setAge(w, dcOf(q), freshness{}); err != nil {
		return err
	}
	defer a.pin(s.topics)()
	if _, err := a.require(ctx, s.topics...); err != nil {
		return err
	}
	l, leave := a.hub.join(names, q.RemoteAddr)
	defer leave()
	s.catchUp(ctx)
	if err := s.resume(ctx); err != nil {
		return err
	}
	if err := s.authorize(ctx); err != nil {
		return err
	}
	s.events.Start()
	beat := time.NewTicker(a.cfg.Heartbeat)
	defer beat.Stop()
	idle := true // send a bookmark even to a resumed client that has missed nothing
	for {
		if err := s.sendUpdates(ctx, idle); err != nil {
			return nil //nolint:nilerr // the response has started, so the error can only end the stream
		}
		budget.Yield(ctx)
		l.sentRev.Store(s.rev)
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

// authorize refreshes the client's visibility.
func (s *follower) authorize(ctx context.Context) (err error) {
	s.visible, err = s.api.visibilities(ctx, dcOf(s.q), s.names)
	return err
}

// snapshot returns the latest snapshot, or nil if there is none or it lacks one of the services.
func (s *follower) snapshot() *catalog.Snapshot {
	snap := s.api.cfg.Source.Snapshot()
	if snap == nil || snap.Partial() && checkKnown(snap, s.topics) != nil {
		return nil
	}
	s.synced = true
	return snap
}

// catchUp waits until the source includes all acknowledged writes. It then clears minRev, because a
// minRev that is still ahead of the source must date from before the cluster was restored or
// replaced.
func (s *follower) catchUp(ctx context.Context) {
	if s.api.syncSource(ctx) {
		s.minRev = 0
	}
}

// resume reconstructs the state of a client that reconnects with the ID of its last event.
func (s *follower) resume(ctx context.Context) error {
	id := cmp.Or(s.q.Header.Get("Last-Event-ID"), s.q.URL.Query().Get("rev"))
	if id == "" {
		return nil
	}
	from, err := parsePosition(id)
	if err != nil {
		return err
	}
	rev, snap := from.rev, s.snapshot()
	if s.reset = from.history == 0 && s.api.issued.ambiguous(position{rev, s.api.storeHistory()}); s.reset {
		return nil
	}
	if s.reset = from.conflicts(s.api.storeHistory()) || snap != nil && from.conflicts(hashHistory(snap.History())); s.reset {
		return nil
	}
	for i, n := range s.names {
		if s.reset = s.mayHaveRemote(ctx, snap, n, rev) || snap != nil && retained(snap.Service(n.NS, n.Name)).age > 0; s.reset {
			return nil
		}
		if s.reset = isAmended(snap, n); s.reset {
			return nil
		}
		then := snap
		if snap == nil || rev > snap.Rev() || rev < snap.ServiceRev(n.NS, n.Name) {
			then, err = s.api.readStore(ctx, n, rev)
			if errors.Is(err, sdk.ErrCompacted) || errors.Is(err, sdk.ErrFutureRevision) {
				s.reset = true // the revision is compacted, or from before a restore
				return nil
			}
			if err != nil {
				return err
			}
		}
		s.known[i] = s.filter.choose(s.filter.selectFrom(then.Service(n.NS, n.Name)), s.visible[i])
		if simbug.On(simbug.ResumedAsNew) {
			s.known[i] = s.filter.choose(snap.Service(n.NS, n.Name), s.visible[i])
		}
	}
	s.rev, s.history = rev, cmp.Or(from.history, s.api.storeHistory())
	return nil
}

// sendUpdates sends the changes that the client has not received. If there are none and idle is
// true, it sends a bookmark. All events of a revision are sent together, and only the last one has
// an ID. A client that disconnects before that last event therefore receives all of them again.
func (s *follower) sendUpdates(ctx context.Context, idle bool) error {
	snap := s.snapshot()
	if idle && snap != nil && snap.Rev() < s.minRev {
		s.catchUp(ctx)
		snap = s.snapshot()
	}
	// Check permissions only after taking the snapshot, so that the client never sees a change made
	// after its permission was revoked.
	if err := s.authorize(ctx); err != nil {
		return err
	}
	if snap == nil && s.synced && s.api.cfg.Source.Snapshot() != nil {
		// The source has lost a pinned topic, for example because its user lost the permission.
		// End the stream, so that the client does not take its data to be current.
		_ = s.events.Comment("the services are no longer followed by this host")
		return catalog.ErrNotFollowed
	}
	if snap == nil || s.rev == 0 && snap.Rev() < s.minRev {
		// Send a comment instead of an error, because browsers never reconnect after a status other
		// than 200.
		return s.events.Comment("the services are not known yet")
	}
	sites, err := s.sites(ctx, snap)
	if err != nil {
		_ = s.events.Comment(clientMessage(err)) // ignore the error: the stream is about to end
		return err
	}
	history := hashHistory(snap.History())
	if (position{s.rev, s.history}).conflicts(history) {
		s.rev, s.reset = 0, true
	}
	s.history = cmp.Or(history, s.history)
	restart := s.rev == 0 || snap.Rev() < s.rev && idle && s.wasRestored(ctx)
	if restart {
		for i := range s.withheld {
			s.withheld[i] = true
		}
	}
	var out bytes.Buffer
	if restart || snap.Rev() >= s.rev {
		if err := s.awaitBudgetIfLarge(ctx, sites); err != nil {
			_ = s.events.Comment(clientMessage(err)) // ignore the error: the stream is about to end
			return err
		}
		s.update(&out, snap, sites)
	}
	if out.Len() == 0 && !slices.Contains(s.withheld, false) {
		// Send a comment, because a bookmark would claim that the client is up to date.
		return s.events.Comment(clientMessage(cmp.Or(sites[0].err, errLinksUnread)))
	}
	s.bookmark(&out, sites, idle)
	if out.Len() == 0 {
		return nil
	}
	// Remove the blank line after the last event, so that its ID can be added.
	out.Truncate(out.Len() - 1)
	fmt.Fprintf(&out, "id: %s\n\n", s.position(snap, sites))
	return s.events.Send(out.Bytes())
}

// position returns the stream's current position, which is sent as the ID of the last event.
func (s *follower) position(snap *catalog.Snapshot, sites []site) position {
	for i, n := range s.names {
		if s.withheld[i] || sites[i].probed || retained(snap.Service(n.NS, n.Name)).age > 0 {
			return position{s.rev, noReplay}
		}
	}
	if s.tagged {
		return position{s.rev, s.history}
	}
	s.api.issued.add(position{s.rev, s.history})
	return position{rev: s.rev}
}

// bookmark appends a bookmark event in two cases: if the stream is idle, or if a service's
// staleness has changed and no other event has reported that.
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

// sites chooses the data centre for each service. If the data is too old, it returns an error, and
// the stream must end. A data centre that is no longer linked is treated as having no instances.
func (s *follower) sites(ctx context.Context, snap *catalog.Snapshot) ([]site, error) {
	snap, err := snap.In(dcOf(s.q))
	if errors.Is(err, catalog.ErrUnknownDC) {
		snap = catalog.NewSnapshot(0)
	} else if err != nil {
		return nil, err
	}
	source := s.api.sourceFreshness(dcOf(s.q))
	sites := make([]site, len(s.names))
	for i, n := range s.names {
		at := s.api.route(ctx, dcOf(s.q), snap, n, s.filter, s.visible[i])
		at.fresh = at.fresh.with(source)
		if at.err != nil {
			// Mark the result as stale instead of failing. The client must still learn of local
			// changes, such as the removal of the last local instance.
			at.fresh.unheard = max(at.fresh.unheard, 1)
		}
		if err := s.api.checkAge(at.fresh); err != nil {
			return nil, err
		}
		sites[i] = at
	}
	return sites, nil
}

// wasRestored reports whether the store was restored to an earlier revision. It is called when the
// client's revision is ahead of the catalog's. Usually there was no restore, and the client was
// only connected to a more up-to-date member before.
func (s *follower) wasRestored(ctx context.Context) bool {
	_, err := s.api.cfg.Client.Get(asMember(ctx), instancesOf(s.names[0]), sdk.WithRev(s.rev))
	s.reset = errors.Is(err, sdk.ErrFutureRevision)
	return s.reset
}

// update appends to out a snapshot event for each service that needs one, and change events for the
// other services. A service whose data is not loaded yet does not delay the rest.
func (s *follower) update(out *bytes.Buffer, snap *catalog.Snapshot, sites []site) {
	for i, n := range s.names {
		at := sites[i]
		now, age, before := s.filter.choose(at.Service, at.visibility), at.fresh.seconds(), out.Len()
		if simbug.On(simbug.LastUntold) && len(now) == 0 && !s.withheld[i] {
			now = s.known[i]
		}
		switch {
		case !s.withheld[i]:
			c := Change{Service: n.Name, Namespace: n.NS, Rev: snap.Rev(), Age: age}
			if c.Changed, c.Removed = at.visibility.difference(s.known[i], now); len(c.Changed)+len(c.Removed) > 0 {
				httpx.AppendEvent(out, "change", "", c)
			}
		case at.err == nil:
			head := Service{Service: n.Name, Namespace: n.NS, Rev: snap.Rev(), Reset: s.reset, Age: age}
			httpx.AppendEvent(out, "snapshot", "", json.RawMessage(s.api.encoded.marshal(head, now, at.visibility)))
			s.withheld[i] = false
		}
		s.known[i] = now
		if out.Len() > before {
			s.stale[i] = age > 0
		}
	}
	s.rev, s.reset = snap.Rev(), s.reset && slices.Contains(s.withheld, true)
}

// difference compares two instance lists that are sorted by ID.
func (s visibility) difference(old, now []*catalog.InstanceView) (changed []Instance, removed []string) {
	for len(old)+len(now) > 0 {
		switch {
		case len(now) == 0 || len(old) > 0 && old[0].Instance.ID < now[0].Instance.ID:
			removed = append(removed, old[0].Instance.ID)
			old = old[1:]
		case len(old) == 0 || now[0].Instance.ID < old[0].Instance.ID:
			changed = append(changed, s.toInstance(now[0]))
			now = now[1:]
		default:
			if old[0] != now[0] && !s.same(old[0], now[0]) {
				changed = append(changed, s.toInstance(now[0]))
			}
			old, now = old[1:], now[1:]
		}
	}
	return changed, removed
}

// same reports whether a and b look identical to the client. It compares contents, because a record
// read at a past revision has a different pointer and may have a different Rev.
func (s visibility) same(a, b *catalog.InstanceView) bool {
	x, y := s.toInstance(a), s.toInstance(b)
	x.Rev, y.Rev = 0, 0
	p, err := json.Marshal(x)
	r, err2 := json.Marshal(y)
	return err == nil && err2 == nil && bytes.Equal(p, r)
}
