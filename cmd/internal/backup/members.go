package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/source"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/keyspace/backupstatus"
	"github.com/musterhq/muster/sdk"
)

var (
	errOtherCluster = errors.New("the member belongs to another cluster: check --endpoints")
	errNoLeader     = errors.New("the member has no leader")
	errLagging      = errors.New("the member is behind the others")
	errSilent       = errors.New("the member does not respond")
)

// isRefused reports whether a member has rejected the runner's credentials or their rights.
func isRefused(err error) bool {
	return errors.Is(err, sdk.ErrPermissionDenied) || errors.Is(err, sdk.ErrUnauthenticated)
}

// A feed is one member's stream of entries. It reads one batch ahead of its consumer.
type feed struct {
	endpoint string
	history  historyid.ID
	batches  chan source.Batch // closed when the stream ends
	err      error             // why it ended; set before batches is closed
	cancel   context.CancelCauseFunc
}

func (f *feed) close() {
	f.cancel(nil)
	for ok := true; ok; {
		_, ok = <-f.batches
	}
}

// pump delivers b and the following batches. It ends the stream if the member is silent for too
// long. The time spent waiting for the consumer does not count.
func (f *feed) pump(ctx context.Context, s *source.Stream, b source.Batch, silence time.Duration) {
	defer close(f.batches)
	for f.err == nil {
		select {
		case f.batches <- b:
			watchdog := time.AfterFunc(silence, func() { f.cancel(errSilent) })
			b, f.err = s.Next()
			watchdog.Stop()
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			f.err = context.Cause(ctx)
		}
	}
}

// history returns the history ID of the cluster that the client is bound to.
func (r *runner) history() historyid.ID { return binding.Of(r.client.Conn()).Current().History }

// survey asks all members for the log after an anchor, and returns the result of [choose]. It does
// not wait long for the others once a suitable member other than avoid has answered. With the
// verdict resume, the answer's feed is open until ctx ends.
func (r *runner) survey(ctx context.Context, after archive.Anchor, history historyid.ID, timeout time.Duration, avoid string) (verdict, answer) {
	asking, stop := context.WithTimeout(ctx, timeout)
	defer stop()
	endpoints := r.client.Endpoints()
	answers := make([]answer, len(endpoints))
	var wg sync.WaitGroup
	for i, endpoint := range endpoints {
		wg.Go(func() {
			a := r.ask(ctx, asking, endpoint, after, timeout)
			answers[i] = a
			if a.err == nil && a.hasLeader && a.history == history && endpoint != avoid {
				time.AfterFunc(silenceLimit/10, stop)
			}
		})
	}
	wg.Wait()
	v, best := choose(answers, history)
	for _, a := range answers {
		if a.feed != nil && (v != resume || a.feed != best.feed) {
			a.feed.close()
		}
		if a.history.Conflicts(history) && r.throttle.allows(time.Now(), "stranger "+a.endpoint) {
			r.log.Warn("ignoring an endpoint that belongs to another cluster; check --endpoints", "endpoint", a.endpoint)
		}
	}
	return v, best
}

// ask opens a feed that lasts until ctx ends, if the member answers before asking ends.
func (r *runner) ask(ctx, asking context.Context, endpoint string, after archive.Anchor, silence time.Duration) answer {
	ctx, cancel := context.WithCancelCause(ctx)
	defer context.AfterFunc(asking, func() { cancel(errSilent) })()
	a := answer{endpoint: endpoint}
	var s *source.Stream
	var first source.Batch
	conn, err := r.client.ConnTo(endpoint)
	if err == nil {
		s, err = follow(ctx, conn, after)
	}
	if err == nil {
		first, err = s.Next()
	}
	if err != nil {
		if refusal, ok := errors.AsType[*source.Refusal](err); ok {
			a.history, a.applied = refusal.History, refusal.Applied
		} else if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		cancel(nil)
		a.err = err
		return a
	}
	a.history, a.applied, a.hasLeader = first.History, first.Applied, first.HasLeader
	a.fresh = slices.ContainsFunc(first.Entries, func(e archive.Entry) bool { return len(e.Data) > 0 })
	a.feed = &feed{endpoint: endpoint, history: first.History, batches: make(chan source.Batch), cancel: cancel}
	go a.feed.pump(ctx, s, first, silence)
	return a
}

// follow is like [source.Follow], but tells a member that is behind from a cluster that has lost
// the anchor, as after a rollback of its disks: the latter is still behind after a linearizable
// read.
func follow(ctx context.Context, conn grpc.ClientConnInterface, after archive.Anchor) (*source.Stream, error) {
	s, err := source.Follow(ctx, conn, after)
	if !errors.Is(err, source.ErrBehind) {
		return s, err
	}
	if _, readErr := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte(backupstatus.Prefix)}); readErr != nil {
		return nil, err
	}
	s, err = source.Follow(ctx, conn, after)
	if errors.Is(err, source.ErrBehind) {
		err = fmt.Errorf("the cluster was rolled back: %w", rolledBack{err})
	}
	return s, err
}

// rolledBack turns a refusal into one that matches [source.ErrDiverged].
type rolledBack struct{ error }

func (e rolledBack) Unwrap() []error { return []error{e.error, source.ErrDiverged} }

// watchOthers sends the revisions of the cluster's members other than f's, until ctx ends.
func (r *runner) watchOthers(ctx context.Context, f *feed, revisions chan<- int64) {
	conn := r.client.Conn().(binding.Conn)
	for turn := 0; retry.Sleep(ctx, 2*pollInterval); turn++ {
		others := slices.DeleteFunc(conn.Endpoints(), func(e string) bool { return e == f.endpoint })
		if len(others) == 0 {
			continue
		}
		probing, cancel := context.WithTimeout(ctx, pollInterval)
		a := conn.Probe(probing, others[turn%len(others)])
		cancel()
		if a.History == f.history {
			select {
			case revisions <- a.Revision:
			case <-ctx.Done():
			}
		}
	}
}
