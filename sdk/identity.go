package sdk

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// ErrOtherCluster: another cluster answers than before. Of a call it is the error while the endpoints seem to mix two clusters.
// Of a session, of what it held and of a watch it is the reason why they ended: the cluster that they were of was
// restored or founded anew, and the client goes on with the new one.
var ErrOtherCluster = errors.New("sdk: another cluster answers")

// mourning is how long a client waits for a cluster that says nothing any more, before it takes one that answers at an endpoint
// where it has never met the first for that one's successor.
const mourning = 30 * time.Second

// surveyTime bounds the question who else belongs to which cluster.
const surveyTime = time.Second

// otherCluster is ErrOtherCluster in one answer.
type otherCluster struct {
	first, now uint64
	remedy     string
}

func (e *otherCluster) Error() string {
	return fmt.Sprintf("it belongs to cluster %x, this client to cluster %x; %s", e.now, e.first, e.remedy)
}

func (e *otherCluster) Is(target error) bool { return target == ErrOtherCluster }

func (e *otherCluster) GRPCStatus() *status.Status {
	return status.New(codes.FailedPrecondition, e.Error())
}

// identify holds a member's answer to the cluster that answered first. Another one takes its place if the first is gone: then
// the answer is as good as any, and what was the first cluster's ends. It is refused as long as the first one may live.
func (f *failover) identify(m *member, answer any) error {
	a, ok := answer.(interface{ GetHeader() *pb.ResponseHeader })
	if !ok || a.GetHeader().GetClusterId() == 0 {
		return nil // some answers have no header
	}
	now := a.GetHeader().GetClusterId()
	if m.shown.Load() == now && f.cluster.Load() == now {
		return nil // as nearly always
	}
	if first := f.cluster.Load(); first != 0 && first != now && !f.cfg.AnyCluster {
		f.survey(m)
	}
	f.mu.Lock()
	other, refused := f.compareLocked(m, now)
	f.mu.Unlock()
	switch {
	case refused:
		f.demote(m, other)
		return other
	case other != nil:
		f.log.Warn("sdk: another cluster has taken the place of the one before, whose sessions, locks and watches end",
			"endpoint", m.name, "was", fmt.Sprintf("%x", other.first), "is", fmt.Sprintf("%x", now))
	}
	return nil
}

// compareLocked tells of a change of the cluster, or refuses it.
func (f *failover) compareLocked(m *member, now uint64) (other *otherCluster, refused bool) {
	m.shown.Store(now)
	first := f.cluster.Load()
	if first == 0 || first == now {
		f.cluster.Store(now)
		m.known, f.mu.doubt = true, time.Time{}
		return nil, false
	}
	other = &otherCluster{first: first, now: now}
	if !f.cfg.AnyCluster {
		others := false // where the first cluster was met
		for _, o := range f.mu.members {
			if o != m && o.shown.Load() == first {
				other.remedy = fmt.Sprintf("%s still leads to that one: correct the endpoints", o.name)
				return other, true
			}
			others = others || o != m && o.known
		}
		if f.mu.doubt.IsZero() {
			f.mu.doubt = time.Now()
		}
		if !m.known && others && time.Since(f.mu.doubt) < mourning {
			other.remedy = fmt.Sprintf("correct the endpoints if they mix two; if that one is lost, this one takes its place after %v", mourning)
			return other, true
		}
	}
	other.remedy = "that one was restored or founded anew, and what was its own has ended"
	f.cluster.Store(now)
	for _, o := range f.mu.members {
		o.known = false
	}
	m.known, f.mu.doubt = true, time.Time{}
	f.mu.bury(fmt.Errorf("%w: %w", ErrSessionLost, other))
	f.mu.life, f.mu.bury = context.WithCancelCause(f.root)
	return other, false
}

// introduce asks a member for its cluster before it gets a write, unless it has shown on this connection to be of the right
// one: a write to the wrong cluster can't be taken back.
func (f *failover) introduce(ctx context.Context, m *member, token string) error {
	if first := f.cluster.Load(); first == 0 || m.shown.Load() == first {
		return nil
	}
	asking, cancel := f.share(ctx)
	defer cancel()
	r, err := m.status(withToken(asking, token))
	switch status.Code(err) {
	case codes.OK:
		if err := f.identify(m, r); err != nil {
			return err
		}
		return lookAtClock(ctx) // the caller's session may just have ended
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled:
		return err
	}
	return nil // it doesn't tell
}

// survey asks all other members for their cluster that haven't told on their connection yet, and can be reached.
func (f *failover) survey(m *member) {
	ctx, cancel := context.WithTimeout(f.root, surveyTime)
	defer cancel()
	f.mu.Lock()
	members := slices.Clone(f.mu.members)
	f.mu.Unlock()
	token, _ := f.auth.kept()
	var asking sync.WaitGroup
	for _, o := range members {
		if o != m && o.shown.Load() == 0 {
			asking.Go(func() {
				if r, err := o.status(withToken(ctx, token)); err == nil {
					o.shown.Store(r.GetHeader().GetClusterId())
				}
			})
		}
	}
	asking.Wait()
}

func (m *member) status(ctx context.Context) (*pb.StatusResponse, error) {
	r := new(pb.StatusResponse)
	return r, m.cc.Invoke(ctx, pb.Maintenance_Status_FullMethodName, &pb.StatusRequest{}, r)
}

// History returns the ID of the history that the client is bound to, or "" while it is unknown.
// A restore, a recovery or a new bootstrap starts another history, in which earlier revisions and
// lease IDs mean nothing. A program that stores a revision should store this ID beside it and
// compare the two later. etcd and older members report no history.
func (c *Client) History() string {
	if id := c.conn.history.Load(); id != nil {
		return id.String()
	}
	return ""
}

// life ends when another cluster takes the place of the one that the client belongs to.
func (c *Client) life() context.Context {
	c.conn.mu.Lock()
	defer c.conn.mu.Unlock()
	return c.conn.mu.life
}

// within is a context that ends with one and has the values of another.
type within struct {
	context.Context
	values context.Context
}

func (w within) Value(key any) any {
	if v := w.Context.Value(key); v != nil {
		return v
	}
	return w.values.Value(key)
}
