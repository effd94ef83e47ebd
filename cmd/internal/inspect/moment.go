package inspect

import (
	"cmp"
	"context"
	"errors"
	"math"
	"net/http"
	"strconv"
	"time"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/base/moment"
)

// futureSlack is how far a requested time may be ahead of the cluster's clock. It lets a client
// whose clock is slightly fast ask for the present.
const futureSlack = 5 * time.Second

// A Moment is the response of the moment route: a revision that can be read.
type Moment struct {
	Head
	Time time.Time `json:"time,omitzero"` // the requested time, on the cluster's clock
	// Repeated is set if the cluster's clock showed Time twice within [moment.Skew]. Rev is from
	// the first time.
	Repeated bool `json:"repeated,omitempty"`
}

// errOtherCluster is not an ErrorBody, so that the client tries its next endpoint.
var errOtherCluster = errors.New("the member belongs to another cluster or history than the one that the client reads from")

// moment serves the revision that "at" or "rev" names, for callers that act on it. Unlike the routes
// that only show the past, it never substitutes the nearest state. It fails unless "cluster" (in
// hexadecimal) and "history", if given, are the member's IDs.
func (a *API) moment(ctx context.Context, q *query) (any, error) {
	rev, at := q.number("rev", 0, 0, math.MaxInt64), q.Get("at")
	if at != "" {
		_, err := moment.ParseTime(at, time.Now().UTC())
		q.check("at", err)
		if rev != 0 {
			q.reject("at", "give a time or a revision, not both")
		}
	}
	q.Del("rev")
	q.Del("at")
	r, err := a.read(ctx, q)
	if err != nil {
		return nil, err
	}
	if cluster, history := q.Get("cluster"), q.Get("history"); history != "" && history != r.view.History.String() ||
		cluster != "" && cluster != strconv.FormatUint(a.node.ClusterID(), 16) {
		return nil, errOtherCluster
	}
	m := moment.Moment{Revision: rev}
	if at != "" {
		m.Time, _ = moment.ParseTime(at, time.Now().UTC())
		m.Age, _ = moment.ParseAge(at)
		if m.Time.IsZero() {
			m.Time = time.Unix(0, 0) // the zero time would mean the present
		}
	}
	return a.revisionAt(ctx, r, m)
}

// RevisionAt does the work of the moment route for another handler of the member. ctx must be that
// of an authorized HTTP request. An error that is the caller's to fix wraps an [ErrorBody].
func RevisionAt(ctx context.Context, member *server.Insight, m moment.Moment) (Moment, error) {
	a := &API{member: member, node: member.Node()}
	r, err := a.read(ctx, &query{})
	if err != nil {
		return Moment{}, err
	}
	return a.revisionAt(ctx, r, m)
}

// revisionAt returns the store's revision at m. It fails if the revision is uncertain or compacted.
// r must read the newest state.
func (a *API) revisionAt(ctx context.Context, r *reader, m moment.Moment) (Moment, error) {
	found := Moment{Head: r.Head}
	found.Rev = cmp.Or(m.Revision, r.NewestRev)
	if !m.Time.IsZero() {
		now := a.clusterTime(ctx)
		found.Time = m.Time.UTC()
		if m.Age != 0 {
			found.Time = now.Add(-m.Age)
		}
		p, silent, err := a.locate(ctx, r, moment.Moment{Time: found.Time, Age: m.Age}, now)
		switch {
		case err != nil:
			return found, err
		case found.Time.After(now.Add(futureSlack)):
			return found, newError(http.StatusBadRequest, "past_future", "time", found.Time, "now", now)
		case !p.Began.IsZero():
			return found, a.tooOld(ctx, r, "past_unborn", "time", found.Time)
		case r.Stale && p.Next == 0 && p.Rev >= r.NewestRev:
			return found, newError(http.StatusServiceUnavailable, "past_stale")
		case !settled(p, r.NewestRev) && len(silent) > 0:
			return found, newError(http.StatusGone, "past_unanswered", "time", found.Time, "members", silent)
		case !settled(p, r.NewestRev):
			return found, a.tooOld(ctx, r, "past_unknown", "time", found.Time)
		}
		found.Rev, found.AsOf, found.Repeated = p.Rev, p.AsOf, p.Repeated
		if !r.Stale {
			// Other members may have applied writes that are concurrent with this request.
			found.Rev = min(p.Rev, r.NewestRev)
		}
	}
	switch {
	case found.Rev > r.NewestRev && r.Stale:
		return found, newError(http.StatusServiceUnavailable, "past_stale")
	case found.Rev > r.NewestRev:
		return found, newError(http.StatusBadRequest, "future", "rev", found.Rev, "newest", r.NewestRev)
	case found.Rev < r.OldestRev:
		return found, a.tooOld(ctx, r, "past_compacted", "rev", found.Rev)
	}
	return found, nil
}

// browseAt returns the revision that the parameter "at" selects on the routes that show keys, and
// sets r.AsOf. A new cluster appears empty before its creation.
func (a *API) browseAt(ctx context.Context, r *reader, at string) (int64, error) {
	now := a.clusterTime(ctx)
	t, _ := moment.ParseTime(at, now) // the caller has checked it
	age, _ := moment.ParseAge(at)
	switch p, _, err := a.locate(ctx, r, moment.Moment{Time: t, Age: age}, now); {
	case err != nil:
		return 0, err
	case !p.Began.IsZero() && p.Next == 1:
		return 1, nil
	case p.Began.IsZero() && settled(p, r.NewestRev):
		r.AsOf = p.AsOf
		return min(p.Rev, r.NewestRev), nil
	}
	return 0, newError(http.StatusGone, "time", "time", t)
}

// settled reports whether p.Rev is the answer, exactly or as of p.AsOf.
func settled(p journal.Place, newest int64) bool {
	return p.Rev > 0 && (p.Next == p.Rev+1 || p.Rev >= newest || !p.AsOf.IsZero())
}

// locate combines what all members know about the revision at a time. It also returns the names of
// the members that did not answer. It fails if a wrong clock has left several revisions to choose from.
func (a *API) locate(ctx context.Context, r *reader, at moment.Moment, now time.Time) (_ journal.Place, silent []string, _ error) {
	t, q := at.Time, moment.Query{At: at.Time, Now: a.checkClock(ctx, r, now)}
	q.Behind = q.Now.Sub(now)
	if at.Age != 0 {
		q.Clock = now
	}
	replies, missing := a.queryAll(ctx, r.view.Members, peerQuery{Before: t, Now: now, Query: q})
	for _, m := range missing {
		if m.Kind == "missing.unreachable" {
			silent = append(silent, m.Args["member"])
		}
	}
	var places []journal.Place
	for _, reply := range replies {
		if reply.Place != nil {
			places = append(places, *reply.Place)
		}
	}
	p, err := allowForWrongClocks(mergePlaces(places, r.NewestRev), t, replies)
	return p, silent, err
}

// mergePlaces combines the places that several journals report for one time. They differ because
// journals have gaps and members lag.
func mergePlaces(places []journal.Place, newest int64) (m journal.Place) {
	for _, p := range places {
		if !p.Began.IsZero() {
			return p
		}
		if p.Next != 0 && (m.Next == 0 || p.Next < m.Next) {
			m.Next = p.Next
		}
		m.Repeated = m.Repeated || p.Repeated
	}
	var coarse journal.Place
	for _, p := range places {
		if m.Next != 0 && p.Rev >= m.Next {
			continue // this member missed the first time that the clock passed
		}
		m.Rev = max(m.Rev, p.Rev)
		if p.AsOf.After(coarse.AsOf) {
			coarse = p
		}
	}
	if !settled(m, newest) && !coarse.AsOf.IsZero() {
		m.Rev, m.AsOf = coarse.Rev, coarse.AsOf
	}
	return m
}

// clusterTime returns the time on the leader's clock, which is the one that stamps commands. If the
// leader does not answer, it returns this member's time.
func (a *API) clusterTime(ctx context.Context) time.Time {
	if leader := a.node.Leader(); leader != 0 {
		if replies, _ := a.queryAll(ctx, []membership.Member{{ID: leader}}, peerQuery{Clock: true}); !replies[0].Clock.IsZero() {
			return replies[0].Clock
		}
	}
	return time.Now().UTC()
}

// tooOld returns an error that says how far back the cluster can go.
func (a *API) tooOld(ctx context.Context, r *reader, kind string, args ...any) error {
	reach := time.Now()
	replies, _ := a.queryAll(ctx, r.view.Members, peerQuery{Oldest: r.OldestRev})
	for _, reply := range replies {
		if !reply.Reach.IsZero() && reply.Reach.Before(reach) {
			reach = reply.Reach
		}
	}
	// The message has whole seconds, so round up.
	reach = reach.Add(time.Second - 1).Truncate(time.Second)
	return newError(http.StatusGone, kind, append(args, "oldest", r.OldestRev, "reach", reach)...)
}
