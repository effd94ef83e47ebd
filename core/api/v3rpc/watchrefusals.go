package v3rpc

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/watch"
	"github.com/musterhq/muster/internal/limit/budget/grpcbudget"
)

var errNoStream = errors.New("this member has reached its watcher limit for one connection: " +
	"watch ranges instead of single keys, use more connections, or raise --max-concurrent-streams")

// refusalLogInterval is the shortest time between two log lines about refused watches.
const refusalLogInterval = 10 * time.Second

// watchRefusals counts and logs the watches and waiting calls that a limit has refused.
type watchRefusals struct {
	vec     *prometheus.CounterVec
	byLimit map[string]prometheus.Counter // by the text of the error
	logged  atomic.Int64                  // the interval of the last log line
}

func newWatchRefusals() *watchRefusals {
	vec := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "muster_server_watches_refused_total",
		Help: "Watches and waiting calls that were refused, by the limit that they reached: memory, watchers or streams.",
	}, []string{"limit"})
	return &watchRefusals{vec: vec, byLimit: map[string]prometheus.Counter{
		watch.ErrNoRoom.Error():          vec.WithLabelValues("memory"),
		watch.ErrTooManyWatchers.Error(): vec.WithLabelValues("watchers"),
		errNoStream.Error():              vec.WithLabelValues("streams"),
	}}
}

// count counts err if it reports a limit on watches, and reports whether to log it.
func (r *watchRefusals) count(err error) bool {
	counter := r.byLimit[err.Error()]
	if counter == nil {
		return false
	}
	counter.Inc()
	now := time.Now().UnixNano() / int64(refusalLogInterval)
	return r.logged.Swap(now) != now
}

// noteRefusedWatch counts and logs err if it reports a limit on watches.
func (g *guard) noteRefusedWatch(ctx context.Context, err error) {
	if !g.metrics.refused.count(err) {
		return
	}
	if entered, denied := g.authorizeFor(ctx, access.Keys); denied == nil {
		ctx = entered
	}
	user, from := g.client(ctx)
	g.logRefusedWatch(user, from, programOf(ctx), err)
}

func (g *guard) logRefusedWatch(user, from, program string, err error) {
	const maxProgram = 128 // the client chooses the length
	g.log.Warn("refused a watch or a waiting call",
		"user", user, "from", from, "program", program[:min(len(program), maxProgram)], "error", err)
}

// A waitError refuses a call that would wait for events. It holds the reason.
type waitError struct{ error }

func (e waitError) Unwrap() error { return e.error }

func (e waitError) GRPCStatus() *status.Status {
	return status.Newf(codes.ResourceExhausted, "%s: %v", rpctypes.ErrorDesc(rpctypes.ErrGRPCRequestTooManyRequests), e.error)
}

// cancelFirstWatch tells the client of a refused watch stream that its first watch is canceled. The
// stream's status would not do: released SDKs retry it for ever, and an agent passes it on to all
// the watches of its client's stream.
func (l *limits) cancelFirstWatch(ss grpc.ServerStream, reason error) {
	var reply any = &pb.WatchResponse{
		Header:  &pb.ResponseHeader{ClusterId: l.clusterID, MemberId: l.memberID, Revision: l.guard.node.View().KV.Rev()},
		WatchId: watch.InvalidID, Created: true, Canceled: true, CancelReason: reason.Error(),
	}
	// No Tab counts this stream, so its reply must count if the client leaves it unread.
	if grpcbudget.Sampled() {
		reply, _ = countUnread(ss.Context(), reply) // the message is valid
	}
	_ = ss.SendMsg(reply) // the stream ends anyway
}
