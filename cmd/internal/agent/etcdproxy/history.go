package etcdproxy

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"

	lru "github.com/hashicorp/golang-lru/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/identity/historyid"
)

var errOtherCluster = status.Error(codes.Unavailable, "muster: the cluster behind the agent was restored or replaced")

// history returns a context that is canceled when the agent switches to a restored or replaced
// cluster. Two calls return the same context if no such switch happened between them.
func (p *Proxy) history() context.Context { return p.binding.Current().Context() }

// ping makes a call that needs a quorum but no credentials. The response lets the agent notice a
// new history ID.
func (p *Proxy) ping(ctx context.Context) (*pb.ResponseHeader, error) {
	ctx, cancel := context.WithTimeout(caller{}.outgoing(ctx), clusterTimeout)
	defer cancel()
	r, err := pb.NewAuthClient(p.cluster).AuthStatus(ctx, &pb.AuthStatusRequest{})
	return r.GetHeader(), err
}

// dispatchInHistory serves a call whose metadata carries a history ID, which changes each time the
// cluster is restored. Like a member, it rejects a call that expects a different ID, and reports
// the current ID in the response. See package historyid.
func (p *Proxy) dispatchInHistory(s grpc.ServerStream, c caller) (err error) {
	ctx := s.Context()
	if c.history != historyid.Query {
		if c.expectedHistory, err = historyid.Parse(c.history); err != nil {
			return status.Errorf(codes.InvalidArgument, "muster: %v", err)
		}
	}
	if c.expectedHistory.Conflicts(p.binding.Current().History) {
		// The client may have seen a new history ID before the agent has. Ping the cluster to learn
		// its current ID before rejecting the call. A rejection based on the agent's outdated ID
		// would make the client revert to that ID.
		if _, err := p.ping(ctx); err != nil {
			return errNoResponse
		}
		if err := p.checkHistory(s, c); err != nil {
			return err
		}
	}
	tagged := &historyStream{ServerStream: s, proxy: p, expects: c.expectedHistory}
	if method, _ := grpc.Method(ctx); p.shapes[method] != access.Unary {
		tagged.history = p.history()
		if p.binding.Current().History.Known() {
			tagged.setHeader()
			// send the header now, because the first message may come much later
			_ = s.SendHeader(nil)
		}
	}
	err = p.dispatch(ctx, tagged, c)
	if c.expectedHistory.Known() && isHistoryMismatch(err) {
		_, _ = p.ping(ctx) // called only so that the agent learns the new history ID
		if err := p.checkHistory(s, c); err != nil {
			return err
		}
		// The member that responded belongs to a cluster that the agent has not switched to yet.
		return errNoResponse
	}
	if !c.expectedHistory.Conflicts(p.binding.Current().History) {
		tagged.setHeader()
	}
	return err
}

// historyMismatch is how a member's error message begins when the client expects a different
// history ID.
const historyMismatch = "muster: the client expects history"

func isHistoryMismatch(err error) bool {
	return status.Code(err) == codes.FailedPrecondition && strings.Contains(err.Error(), historyMismatch)
}

// checkHistory returns an error if the caller expects a different history ID than the agent's. The
// error is the one that a member would return.
func (p *Proxy) checkHistory(s grpc.ServerStream, c caller) error {
	current := p.binding.Current().History
	if !c.expectedHistory.Conflicts(current) {
		return nil
	}
	s.SetTrailer(metadata.Pairs(historyid.Key, current.String()))
	// SetHeader fails if the stream has already sent its header, but the trailer still has the ID.
	_ = s.SetHeader(metadata.Pairs(historyid.Key, current.String()))
	return status.Errorf(codes.FailedPrecondition, "%s %v, but the cluster has %v: it was restored or replaced", historyMismatch, c.expectedHistory, current)
}

// historyStream adds the agent's history ID to the response header, and stops sending if that ID
// changes.
type historyStream struct {
	grpc.ServerStream
	proxy   *Proxy
	expects historyid.ID
	history context.Context // Proxy.history at the start of the stream; nil for a unary call
	tagged  bool
}

func (s *historyStream) SendMsg(m any) error {
	if s.history != nil && s.history.Err() != nil || s.expects.Conflicts(s.proxy.binding.Current().History) {
		return errOtherCluster
	}
	s.setHeader()
	return s.ServerStream.SendMsg(m)
}

func (s *historyStream) setHeader() {
	if id := s.proxy.binding.Current().History; id.Known() && !s.tagged {
		// fails only if the call has ended
		_ = s.SetHeader(metadata.Pairs(historyid.Key, id.String()))
	}
	s.tagged = true
}

// leaveHistory runs after the cluster was restored or replaced. The watchers' revisions are then
// meaningless, so it cancels every watcher with a "compacted" response. The stream stays open for
// new watches.
func (s *watchStream) leaveHistory(ctx context.Context) error {
	if s.caller.history != "" {
		return errOtherCluster // the client learns the new history ID when it reconnects
	}
	s.history = s.Proxy.history()
	header, _ := s.ping(ctx) // on failure, the watches are canceled without a header
	s.header, s.progress = header, progress{}
	for _, id := range slices.Sorted(maps.Keys(s.watchers)) {
		if err := s.end(s.watchers[id], lostHistory(header)); err != nil {
			return err
		}
	}
	return nil
}

// lostHistory returns the response that cancels a watch that was created before the cluster was
// restored or replaced. h is a response header from the new cluster.
func lostHistory(h *pb.ResponseHeader) *pb.WatchResponse {
	rev := max(1, h.GetRevision())
	return &pb.WatchResponse{Header: headerAt(h, rev), CompactRevision: rev}
}

// Limits of droppedWatches.
const maxDroppedRanges, maxDroppedPerRange = 1024, 256

// droppedWatches records the watches whose streams ended in an outage, so that the proxy can
// recognize them when they resume. etcd's clients resume a watch by revision alone, and would not
// notice that the cluster was restored or replaced in the meantime. Mistaking a new watch for a
// resumed one is harmless: the client merely lists its keys again.
type droppedWatches struct {
	mu      sync.Mutex
	byRange *lru.Cache[[2]string, []droppedWatch]
}

type droppedWatch struct {
	history  context.Context
	from, to int64 // range of revisions at which the client may resume
}

func newDroppedWatches() *droppedWatches {
	// New fails only if the size is less than 1.
	byRange, _ := lru.New[[2]string, []droppedWatch](maxDroppedRanges)
	return &droppedWatches{byRange: byRange}
}

func (d *droppedWatches) add(w *watcher) {
	d.mu.Lock()
	defer d.mu.Unlock()
	key := [2]string{w.topic.key, w.topic.end}
	all, _ := d.byRange.Get(key)
	all = all[max(0, len(all)+1-maxDroppedPerRange):]
	d.byRange.Add(key, append(all, droppedWatch{w.topic.history, max(1, w.began-1), w.next}))
}

// resumesLostHistory reports whether w tries to resume a watch that began before the cluster was
// restored or replaced. It looks for a matching watch among those that ended in an outage. If it
// finds one, it removes that record, regardless of the result.
func (d *droppedWatches) resumesLostHistory(w *watcher) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	key := [2]string{w.topic.key, w.topic.end}
	all, _ := d.byRange.Get(key)
	i := slices.IndexFunc(all, func(old droppedWatch) bool { return old.from <= w.start && w.start <= old.to })
	if i < 0 {
		return false
	}
	lost := all[i].history != w.topic.history
	d.byRange.Add(key, slices.Delete(all, i, i+1))
	return lost
}
