package etcdproxy

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/protocol/musterpb"
)

const (
	// maxStreams bounds the concurrent calls on one client connection, as a member does by default.
	maxStreams = 1 << 16
	// maxFeeds bounds the number of feeds. It is five eighths of a member's default limit on streams
	// per connection, which leaves the rest for other calls.
	maxFeeds    = 5 << 13
	maxWatchers = 5 << 16
	// The last fifth of both limits is reserved for accounts with fewer than fewWatchers, so that one
	// account cannot shut out the others.
	fewWatchers = 1 << 10
)

// The SDK recognizes a refusal by the words "too many watches".
const (
	tooManyWatches = "muster: the agent has too many watches: cancel some, or connect to a member"
	tooManyStreams = "muster: this connection to the agent has too many watches: watch ranges instead of single keys, or use more connections"
)

// admits reports whether the account may create another watcher.
func (h *watchHub) admits(account string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	feeds, watchers := int64(maxFeeds), int64(maxWatchers)
	if h.owned[account] >= fewWatchers {
		feeds, watchers = feeds-feeds/5, watchers-watchers/5
	}
	return h.open.Load() < feeds && h.watchers.Load() < watchers
}

// count adds n to the account's number of watchers.
func (h *watchHub) count(account string, n int) {
	h.watchers.Add(int64(n))
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.owned[account] += n; h.owned[account] == 0 {
		delete(h.owned, account)
	}
}

// refuseStream ends a call that would take one of the streams that its connection needs for other
// calls.
func (p *Proxy) refuseStream(c *call, method string) error {
	p.noteRefusal(c, tooManyStreams)
	if method == pb.Watch_Watch_FullMethodName {
		// Like a member, cancel the first watch, which all clients report. The stream ends anyway.
		_ = c.SendMsg(refusedWatch(tooManyStreams))
	}
	if method == musterpb.Sequence_Append_FullMethodName { // the client may have sent values already
		return status.Errorf(codes.ResourceExhausted, "%v: %s", rpctypes.ErrTooManyRequests, tooManyStreams)
	}
	return status.Error(codes.ResourceExhausted, tooManyStreams)
}

func refusedWatch(reason string) *pb.WatchResponse {
	return &pb.WatchResponse{
		Header: new(pb.ResponseHeader), WatchId: noWatch, Created: true, Canceled: true, CancelReason: reason,
	}
}

func (p *Proxy) noteRefusal(c *call, reason string) {
	p.refused.Inc()
	if p.refusalLog.Allow() {
		p.cfg.Logger.Warn("refused a watch or a waiting call", "user", p.userOf(p.callerOf(c.Context())), "error", reason)
	}
}
