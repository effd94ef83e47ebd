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
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/limit/budget"
)

// These constants limit how long a request waits for the quorum or for other members. After that
// time, the request returns partial results, marked as such, instead of failing. This is because
// the inspection API is needed most during an outage.
const (
	quorumTimeout = time.Second
	peerTimeout   = 2 * time.Second
	// outagePeerTimeout replaces peerTimeout while there is no quorum. Some members are then known
	// not to answer, and one request may query them several times.
	outagePeerTimeout = 600 * time.Millisecond
)

// Wait is the maximum time that one request waits for unresponsive members.
const Wait = 4 * peerTimeout

// Head identifies the state that a response shows.
type Head struct {
	Rev       int64 `json:"rev"`
	NewestRev int64 `json:"newest_rev"`
	OldestRev int64 `json:"oldest_rev"`
	Stale     bool  `json:"stale,omitempty"`
	// AsOf is set if the revision at the requested time is known only approximately. Rev was the
	// store's revision at AsOf, which is slightly earlier.
	AsOf time.Time `json:"as_of,omitzero"`
}

// A reader reads one state of the store on behalf of a caller, restricted by the caller's
// permissions.
type reader struct {
	Head
	view   *machine.View
	at     *mvcc.Moment
	permit machine.Permit
	user   string
	root   bool
	// ctxErr returns an error once the request has ended.
	ctxErr     func() error
	clientSkew *time.Duration // that of the query

	requeuedRead int // the number of requeued items that readySince has examined
}

// currentReader returns a reader of the newest revision of v.
func currentReader(v *machine.View, permit machine.Permit, root bool) *reader {
	r := &reader{view: v, permit: permit, root: root}
	r.at, _ = v.KV.At(0) // the current revision always exists
	return r
}

// read returns a reader for the state that the query parameters "rev" and "at" select. It fails if
// any parameter of q that has been parsed so far was invalid.
func (a *API) read(ctx context.Context, q *query) (r *reader, err error) {
	rev := q.number("rev", 0, 0, math.MaxInt64)
	if q.Get("at") != "" {
		_, err = moment.ParseTime(q.Get("at"), time.Now().UTC())
		q.check("at", err)
		if rev != 0 {
			q.reject("at", "give a time or a revision, not both")
		}
	}
	if q.err != nil {
		return nil, q.err
	}
	stale := !a.catchUp(ctx)
	if err := budget.Build(ctx); err != nil {
		return nil, err
	}
	v := a.node.View()
	r = &reader{
		ctxErr: ctx.Err, view: v, user: access.From(ctx).User,
		NewestRev: v.KV.Rev(), OldestRev: max(v.KV.CompactRev(), 1), Stale: stale,
	}
	r.clientSkew = q.clientSkew
	if r.permit, err = a.member.Permit(ctx, v); err != nil {
		return nil, newError(http.StatusUnauthorized, "login")
	}
	if v.HasAlarm(pb.AlarmType_CORRUPT) {
		return nil, errors.New("the CORRUPT alarm is raised")
	}
	r.root = v.Auth.CheckAdmin(r.user) == nil
	if q.Get("at") != "" {
		if rev, err = a.browseAt(ctx, r, q.Get("at")); err != nil {
			return nil, err
		}
	}
	if r.at, err = v.KV.At(rev); errors.Is(err, mvcc.ErrCompacted) {
		return nil, newError(http.StatusGone, "compacted", "rev", rev, "oldest", r.OldestRev)
	} else if err != nil {
		return nil, newError(http.StatusBadRequest, "future", "rev", rev, "newest", r.NewestRev)
	}
	r.Rev = r.at.Rev()
	return r, nil
}

// catchUp waits until the member's state includes all acknowledged writes. It reports whether a
// quorum confirmed that in time.
func (a *API) catchUp(ctx context.Context) bool {
	if a.node.Leader() == 0 {
		return false
	}
	barrier, cancel := context.WithTimeout(ctx, quorumTimeout)
	defer cancel()
	defer yieldIfSlow(ctx)()
	err := a.node.ReadBarrier(barrier)
	if ctx.Err() == nil {
		a.unconfirmed.Store(err != nil)
	}
	return err == nil
}

// peerWait returns how long one round of queries may wait for the other members.
func (a *API) peerWait() time.Duration {
	if a.node.Leader() == 0 || a.unconfirmed.Load() {
		return outagePeerTimeout
	}
	return peerTimeout
}

// readAll is like read, but fails unless the caller may read the whole key range.
func (a *API) readAll(ctx context.Context, q *query, keys interval.Range) (*reader, error) {
	r, err := a.read(ctx, q)
	if err == nil && !r.readable(keys) {
		return nil, newError(http.StatusForbidden, "permission", "what", keys.Begin())
	}
	return r, err
}

func (r *reader) readable(keys interval.Range) bool { return r.permit.ReadRange(keys) == nil }

// count returns the number of keys in a range that the caller may read.
func (r *reader) count(keys interval.Range) (n int64) {
	for _, part := range r.permit.Readable(keys) {
		n += r.at.Count(part)
	}
	return n
}

// exists reports whether a range has a key, whether or not the caller may read it. It costs less
// than a count.
func (r *reader) exists(keys interval.Range) bool {
	for range r.at.Live(keys) {
		return true
	}
	return false
}

func prefix(p string) interval.Range { return interval.Prefix([]byte(p)) }

func point(key string) interval.Range { return interval.Point([]byte(key)) }

// page returns the range of keys that have the prefix p and sort at or after the key "from".
func page(p, from string) interval.Range { return prefix(p).Intersect(interval.From([]byte(from))) }
