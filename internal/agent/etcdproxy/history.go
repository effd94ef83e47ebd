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
	"github.com/musterhq/muster/internal/historyid"
)

var errOtherCluster = status.Error(codes.Unavailable, "muster: the cluster behind the agent was restored or replaced")

// history returns a context that ends when the agent adopts another history or cluster. Two results
// are equal if no adoption lies between them.
func (p *Proxy) history() context.Context { return p.binding.Current().Context() }

// ping makes a call that needs a quorum and no user. It lets the agent notice a new history.
func (p *Proxy) ping(ctx context.Context) (*pb.ResponseHeader, error) {
	ctx, cancel := context.WithTimeout(caller{}.outgoing(ctx), patience)
	defer cancel()
	r, err := pb.NewAuthClient(p.cluster).AuthStatus(ctx, &pb.AuthStatusRequest{})
	return r.GetHeader(), err
}

// dispatchInHistory serves a client that uses the protocol of package historyid, as a member would.
func (p *Proxy) dispatchInHistory(s grpc.ServerStream, c caller) (err error) {
	ctx := s.Context()
	if c.history != historyid.Query {
		if c.expects, err = historyid.Parse(c.history); err != nil {
			return status.Errorf(codes.InvalidArgument, "muster: %v", err)
		}
	}
	if c.expects.Conflicts(p.binding.Current().History) {
		// The client may have met the new history before the agent. A refusal would send it back.
		if _, err := p.ping(ctx); err != nil {
			return errSilent
		}
		if err := p.refuseOtherHistory(s, c); err != nil {
			return err
		}
	}
	tagged := &historyStream{ServerStream: s, proxy: p, expects: c.expects}
	if method, _ := grpc.Method(ctx); p.shapes[method] != access.Unary {
		tagged.history = p.history()
		if p.binding.Current().History.Known() {
			tagged.setHeader()
			_ = s.SendHeader(nil) // a stream's first message may be far off
		}
	}
	err = p.dispatch(ctx, tagged, c)
	if c.expects.Known() && historyRefused(err) {
		_, _ = p.ping(ctx) // only the adoption matters
		if err := p.refuseOtherHistory(s, c); err != nil {
			return err
		}
		return errSilent // the member belongs to a cluster that the agent has not adopted
	}
	if !c.expects.Conflicts(p.binding.Current().History) {
		tagged.setHeader()
	}
	return err
}

// historyRefusal begins the message with which members refuse a client of another history.
const historyRefusal = "muster: the client expects history"

func historyRefused(err error) bool {
	return status.Code(err) == codes.FailedPrecondition && strings.Contains(err.Error(), historyRefusal)
}

// refuseOtherHistory returns a member's refusal if the caller expects another history.
func (p *Proxy) refuseOtherHistory(s grpc.ServerStream, c caller) error {
	own := p.binding.Current().History
	if !c.expects.Conflicts(own) {
		return nil
	}
	s.SetTrailer(metadata.Pairs(historyid.Key, own.String()))
	_ = s.SetHeader(metadata.Pairs(historyid.Key, own.String())) // fails if a stream has sent its header
	return status.Errorf(codes.FailedPrecondition, "%s %v, but the cluster has %v: it was restored or replaced", historyRefusal, c.expects, own)
}

// historyStream adds the agent's history to the response header, and sends nothing of another one.
type historyStream struct {
	grpc.ServerStream
	proxy   *Proxy
	expects historyid.ID
	history context.Context // when the stream began; nil for a unary call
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
		_ = s.SetHeader(metadata.Pairs(historyid.Key, id.String())) // fails only if the call has ended
	}
	s.tagged = true
}

// leaveHistory cancels all watchers as compacted, because their revisions mean nothing in the new
// history. The stream continues in that history.
func (s *watchStream) leaveHistory(ctx context.Context) error {
	if s.caller.history != "" {
		return errOtherCluster // the client learns of the new history when it reconnects
	}
	s.history = s.Proxy.history()
	header, _ := s.ping(ctx) // the watches end without a header, too
	s.header, s.progress = header, progress{}
	for _, id := range slices.Sorted(maps.Keys(s.watchers)) {
		if err := s.end(s.watchers[id], lostHistory(header)); err != nil {
			return err
		}
	}
	return nil
}

// lostHistory returns the cancellation for a watch of a lost history, given a header of the new one.
func lostHistory(h *pb.ResponseHeader) *pb.WatchResponse {
	rev := max(1, h.GetRevision())
	return &pb.WatchResponse{Header: headerAt(h, rev), CompactRevision: rev}
}

// Limits of droppedWatches.
const maxDroppedRanges, maxDroppedPerRange = 1024, 256

// droppedWatches remembers the watches whose streams ended in an outage. etcd's clients resume them
// by revision alone, and would not notice that the cluster has come back with another history. A
// false match costs a client one listing.
type droppedWatches struct {
	mu      sync.Mutex
	byRange *lru.Cache[[2]string, []droppedWatch]
}

type droppedWatch struct {
	history  context.Context
	from, to int64 // the client resumes at one of these revisions
}

func newDroppedWatches() *droppedWatches {
	byRange, _ := lru.New[[2]string, []droppedWatch](maxDroppedRanges) // fails only for a size below 1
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

// resumesLostHistory forgets the dropped watch that a new watcher resumes, if any, and reports
// whether that watch belonged to another history.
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
