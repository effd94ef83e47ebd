package httpapi

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/client/httpstatus"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// Datacenters holds the name of the local data centre and the list of linked ones.
type Datacenters struct {
	Name        string       `json:"name" doc:"The local data centre; empty until it is named."`
	Datacenters []Datacenter `json:"datacenters"`
}

// Datacenter describes the local replica of a linked data centre's registry.
type Datacenter struct {
	Name      string `json:"name"`
	State     string `json:"state" doc:"The state of the replica: 'current', 'new' (the initial replication is not complete), 'expired' (too old to use), 'stale' (not confirmed to be current for 45 s), 'stuck' (see the error field), 'partial' (some records could not be replicated) or 'holding' (it retains instances that the source lost in a restore)."`
	Age       int64  `json:"age" doc:"Seconds since the replica was last known to be current."`
	SourceRev int64  `json:"source_rev" doc:"The revision of the other cluster that the replica reflects."`
	Services  int    `json:"services"`
	Instances int    `json:"instances"`
	Error     string `json:"error,omitempty" doc:"The error that has stalled replication, if any."`
	Problems  string `json:"problems,omitempty" doc:"All problems that the link reports, one per line, with remedies."`
}

// listDatacenters lists the linked data centres whose replicas the caller may read.
func (a *API) listDatacenters(w http.ResponseWriter, q *http.Request) error {
	s := a.cfg.Source.Snapshot()
	if _, err := a.visibility(q.Context(), dcOf(q), catalog.ServiceName{}); err != nil {
		return err
	}
	if s == nil || !s.LinksKnown() {
		return errLinksUnread
	}
	ctx := q.Context()
	permitted := func(l catalog.Link) bool { return a.cfg.Permit(ctx, linkstate.Root(l.Name)) == nil }
	if slices.ContainsFunc(s.Links(), permitted) {
		// Only a whole copy can count the services and instances of a replica.
		var err error
		if s, err = a.require(q.Context(), catalog.AllTopic()); err != nil {
			return err
		}
		if !s.LinksKnown() {
			return errLinksUnread
		}
	}
	out := Datacenters{Name: s.DC(), Datacenters: []Datacenter{}}
	for _, l := range s.Links() {
		if !permitted(l) {
			continue
		}
		d := Datacenter{Name: l.Name, State: l.State(), Age: int64(time.Since(l.Heard) / time.Second), SourceRev: l.SourceRev, Error: l.Error, Problems: strings.Join(l.Problems(), "\n")}
		if l.Heard.IsZero() {
			d.Age = 0
		}
		if there, err := s.In(l.Name); err == nil {
			d.Services, d.Instances = there.Len()
		}
		out.Datacenters = append(out.Datacenters, d)
	}
	if err := a.setAge(w, "", freshness{}); err != nil {
		return err
	}
	httpx.WriteJSON(w, http.StatusOK, out)
	return nil
}

var errLinksUnread = httpx.Errorf(http.StatusServiceUnavailable, "the replicas of other data centres have not been read yet: try again; an agent needs read permission for %s", linkstate.Prefix)

// selectDC checks the dc parameter. If it names a remote data centre, dcOf then returns that name.
func (a *API) selectDC(q *http.Request) error {
	if q.URL.RawQuery == "" {
		return nil
	}
	query := q.URL.Query()
	if query.Get("dc") == "" {
		return nil
	}
	dc, err := registry.ParseDC(query.Get("dc"))
	switch s := a.cfg.Source.Snapshot(); {
	case err != nil:
		return err
	case s == nil:
		return errLinksUnread
	case dc == s.DC():
		return nil
	case query.Get("min_rev") != "":
		return httpx.Errorf(http.StatusBadRequest, "min_rev can't be used for another data centre, "+
			"because its revisions differ from the local ones: omit min_rev")
	}
	q.SetPathValue("dc", dc)
	return nil
}

// checkDC returns an error if dc is a remote data centre that has no usable replica. dc must be a
// result of dcOf.
func (a *API) checkDC(dc string) (err error) {
	if dc != "" {
		_, err = a.cfg.Source.Snapshot().In(dc)
	}
	return err
}

// dcOf returns the remote data centre that a request selects, or "" for the local one.
func dcOf(q *http.Request) string { return q.PathValue("dc") }

// permit checks that the caller may read a registry prefix. If dc names a remote data centre, it
// checks the corresponding prefix in that data centre's replica.
func (a *API) permit(ctx context.Context, dc, prefix string) error {
	if dc == "" {
		return a.cfg.Permit(ctx, prefix)
	}
	err := a.cfg.Permit(ctx, linkstate.Key(dc, prefix))
	if errors.Is(err, sdk.ErrPermissionDenied) {
		return httpx.Errorf(http.StatusForbidden, "permission denied: grant it with muster ctl role grant-permission ROLE read %s --prefix", linkstate.Prefix)
	}
	return err
}

// A site is the data centre chosen for a service. It also records which fields of that data
// centre's records the caller may see.
type site struct {
	catalog.Site
	visibility visibility
	// etagSuffix is appended to the ETag, because one revision of the local service can produce
	// different responses.
	etagSuffix string
	// probed is set if probes or this host's checks have changed the result, which the store's history
	// does not show.
	probed bool
	// fresh describes how old this site's data is. It does not include any staleness of
	// Config.Source, which provides the local data.
	fresh freshness
	// err is set if the result depends on a remote replica that has not been loaded yet.
	err error
}

// withLinks adds the data centre's name and the remote replicas in cached, which may be nil, to a
// snapshot that was read from the store, so that failover also works for that snapshot.
func (a *API) withLinks(ctx context.Context, s, cached *catalog.Snapshot) (*catalog.Snapshot, error) {
	r, err := a.cfg.Client.Get(asMember(ctx), linkstate.NameKey, sdk.WithRev(s.Rev()))
	if err != nil {
		return nil, err
	}
	name, _ := r.First()
	return s.WithLinksOf(string(name.Value), cached), nil
}

// route chooses the data centre that serves a service. The service fails over only to data centres
// whose replicas the caller may read.
func (a *API) route(
	ctx context.Context, dc string, s *catalog.Snapshot, n catalog.ServiceName, f filter, sees visibility,
) site {
	own := s.Lookup(n.NS, n.Name)
	at := site{DC: dc, Service: f.selectFrom(own), visibility: sees, fresh: retained(own)}
	if own != nil && !own.RetainedSince.IsZero() {
		// The ETag needs a suffix, because the revision does not change when retention ends.
		at.etagSuffix = "-retained"
	}
	if stored := s.Service(n.NS, n.Name); own != stored {
		serving := hashServing(at.Service)
		at.probed = serving != hashServing(f.selectFrom(stored))
		if at.probed {
			at.etagSuffix += fmt.Sprintf("-%x", serving)
		}
	}
	if isAmended(s, n) {
		at.probed, at.etagSuffix = true, at.etagSuffix+amendedSuffix(s.Service(n.NS, n.Name))
	}
	if own == nil || len(own.Policy.Failover) == 0 || !f.failsOver() {
		return at
	}
	visibleIn := map[string]visibility{"": sees}
	for _, dc := range own.Policy.Failover {
		if there, err := a.visibility(ctx, dc, n); err == nil {
			visibleIn[dc] = there
		} else if code := httpstatus.Of(err); code != http.StatusForbidden {
			at.err = err // the permission could not be checked
		}
	}
	f.statuses = []string{"ANY"}
	route := s.Route(n.NS, n.Name, func(i *catalog.InstanceView) bool {
		there, permitted := visibleIn[i.Instance.DC]
		return permitted && f.matches(i, there)
	})
	whole := route.Whole
	there, _ := s.In(whole.DC) // cannot fail: Route returns only usable data centres
	at.Site, at.visibility, at.fresh.age = whole, visibleIn[whole.DC], since(route.StaleSince)
	at.etagSuffix += fmt.Sprintf("-%s-%d-%d", whole.DC, there.ServiceRev(n.NS, n.Name), whole.Service.Serving)
	if len(visibleIn) > 1 {
		at.fresh.unheard = since(route.UnheardSince)
	}
	switch {
	case whole.Service.Serving > 0 && route.Err == nil:
		at.err = nil
	case route.Err == nil || len(visibleIn) == 1:
	case s.LinksKnown():
		at.err = route.Err
	default:
		at.err = errLinksUnread
	}
	return at
}

// hashServing returns a hash of the IDs of the instances that get traffic. s may be nil.
func hashServing(s *catalog.ServiceView) (sum uint64) {
	for _, i := range (filter{}).choose(s, fullVisibility) {
		sum += xxhash.Sum64String(i.Instance.ID)
	}
	return sum
}

// failsOver reports whether the failover policy applies. It does not if the request names a data
// centre or selects statuses that get no traffic.
func (f filter) failsOver() bool {
	return !f.oneDC && !slices.ContainsFunc(f.statuses, func(s string) bool { return s != "PASSING" && s != "WARNING" && s != "SUSPECT" })
}

// mayHaveRemote reports whether the client's data at revision rev may include instances from a
// remote data centre. Such a client needs a new snapshot, because event IDs do not track changes to
// remote replicas.
func (s *follower) mayHaveRemote(ctx context.Context, snap *catalog.Snapshot, n catalog.ServiceName, rev int64) bool {
	if dcOf(s.q) != "" {
		return true
	}
	if snap != nil && snap.DC() == "" || !s.filter.failsOver() {
		return false
	}
	if snap != nil && snap.ServiceRev(n.NS, n.Name) <= rev && rev <= snap.Rev() {
		v := snap.Service(n.NS, n.Name)
		return v != nil && len(v.Policy.Failover) > 0
	}
	r, err := s.api.cfg.Client.Get(asMember(ctx), registry.ServiceKey(n.NS, n.Name), sdk.WithRev(rev))
	kv, _ := r.First()
	// a missing or unreadable policy has no failover
	policy, _ := registry.DecodeService(n.NS, n.Name, kv.Value)
	return err != nil || len(policy.Failover) > 0
}
