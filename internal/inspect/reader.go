package inspect

import (
	"context"
	"errors"
	"math"
	"net/http"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/budget"
	"github.com/musterhq/muster/internal/interval"
)

// patience is how long a request waits for the quorum or for another member. It then answers with what it has, and says so: these
// routes are needed most when something is down.
const patience = 2 * time.Second

// Wait is the longest that one request waits for members that hang.
const Wait = 4 * patience

// Head says which state an answer shows.
type Head struct {
	Rev       int64 `json:"rev"`
	NewestRev int64 `json:"newest_rev"`
	OldestRev int64 `json:"oldest_rev"`
	Stale     bool  `json:"stale,omitempty"`
}

// reader is one caller's access to one state.
type reader struct {
	Head
	view   *machine.View
	at     *mvcc.Moment
	permit machine.Permit
	user   string
	root   bool
	// abandoned returns an error once the request has ended.
	abandoned func() error
}

// read opens the state that the parameters rev and at ask for. It fails if any parameter read so far was wrong.
func (a *API) read(ctx context.Context, q *query) (r *reader, err error) {
	rev := q.number("rev", 0, 0, math.MaxInt64)
	var when time.Time
	if q.Get("at") != "" {
		when, err = ParseTime(q.Get("at"), time.Now().UTC())
		if q.check("at", err); rev != 0 {
			q.wrong("at", "give a time or a revision, not both")
		}
	}
	if q.err != nil {
		return nil, q.err
	}
	barrier, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	stop := yieldIfSlow(ctx)
	stale := a.node.Leader() == 0 || a.node.ReadBarrier(barrier) != nil
	stop()
	if err := budget.Build(ctx); err != nil {
		return nil, err
	}
	v := a.node.View()
	r = &reader{abandoned: ctx.Err, view: v, user: access.From(ctx).User, Head: Head{NewestRev: v.KV.Rev(), OldestRev: max(v.KV.CompactRev(), 1), Stale: stale}}
	if r.permit, err = a.member.Permit(ctx, v); err != nil {
		return nil, refuse(http.StatusUnauthorized, "login")
	}
	if v.HasAlarm(pb.AlarmType_CORRUPT) {
		return nil, errors.New("the CORRUPT alarm is raised")
	}
	r.root = v.Auth.CheckAdmin(r.user) == nil
	if q.Get("at") != "" {
		if rev, err = a.revisionAt(ctx, r, when); err != nil {
			return nil, err
		}
	}
	if r.at, err = v.KV.At(rev); errors.Is(err, mvcc.ErrCompacted) {
		return nil, refuse(http.StatusGone, "compacted", "rev", rev, "oldest", r.OldestRev)
	} else if err != nil {
		return nil, refuse(http.StatusConflict, "future", "rev", rev, "newest", r.NewestRev)
	}
	r.Rev = r.at.Rev()
	return r, nil
}

// readAll is read for a caller who must be allowed to read a whole range.
func (a *API) readAll(ctx context.Context, q *query, keys interval.Range) (*reader, error) {
	r, err := a.read(ctx, q)
	if err == nil && !r.readable(keys) {
		return nil, refuse(http.StatusForbidden, "permission", "what", keys.Begin())
	}
	return r, err
}

func (r *reader) readable(keys interval.Range) bool { return r.permit.ReadRange(keys) == nil }

// count is the number of keys in a range that the caller may read.
func (r *reader) count(keys interval.Range) (n int64) {
	for _, part := range r.permit.Readable(keys) {
		n += r.at.Count(part)
	}
	return n
}

func prefix(p string) interval.Range { return interval.Prefix([]byte(p)) }

func point(key string) interval.Range { return interval.Point([]byte(key)) }

// page is the keys with a prefix, from a key on.
func page(p, from string) interval.Range { return prefix(p).Intersect(interval.From([]byte(from))) }
