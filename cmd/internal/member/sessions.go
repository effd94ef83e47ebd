package member

import (
	"context"
	"log/slog"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/core/watch"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/registry/sweep"
)

// The leader does the work for Consul's sessions that no client is left to do. It ends the sessions
// whose checks fail, frees the keys of ended sessions, and ends lock delays; see package
// consulstate.
//
// All of this may happen late, but never early. Each write is conditional on the revision of the
// record that it replaces, so a deposed leader does no harm. A new leader reads all records, and
// starts each lock delay again.

const (
	// reapEvery is how often a member looks for work that no event announces.
	reapEvery = 500 * time.Millisecond
	// maxReapBytes limits the total length of the keys in one transaction.
	maxReapBytes = 32 << 10
)

const (
	// The reaper makes at most maxReaperChanges in a round, and maxReaperBatch in a transaction.
	maxReaperChanges = 2000
	maxReaperBatch   = 100
	// reaperRetryAfter is the delay after a refused write.
	reaperRetryAfter = 5 * time.Second
)

// A sessionReaper maintains sessions and locks while its member is the leader.
type sessionReaper struct {
	node    sweep.Node
	journal *journal.Journal
	log     *slog.Logger
	// registry returns a snapshot of the registry at revision rev or later.
	registry func(ctx context.Context, rev int64) (*catalog.Snapshot, error)

	term     uint64 // the term that state belongs to
	state    *sessionState
	warnedAt time.Time
}

func mountSessions(cfg *server.Config, index *lazyCatalog) {
	log := cfg.Logger
	cfg.Background = append(cfg.Background, func(ctx context.Context, local server.InProcess) error {
		local.Serving()
		node := local.Insight().Node()
		r := sessionReaper{
			node: node, journal: &local.Insight().Journal, log: log,
			registry: func(ctx context.Context, rev int64) (*catalog.Snapshot, error) {
				err := index.await(ctx, rev)
				return index.Snapshot(), err
			},
		}
		r.run(ctx, node.Hub(), index.changed)
		return nil
	})
}

// run works until ctx is done. The channel registryChanged announces changes of the registry.
func (r *sessionReaper) run(ctx context.Context, hub *watch.Hub, registryChanged <-chan struct{}) {
	var watcher sync.WaitGroup
	defer watcher.Wait()
	var watching bool
	sessionChanged := make(chan struct{}, 1)
	timer := time.NewTimer(reapEvery)
	defer timer.Stop()
	for ctx.Err() == nil {
		if r.reap(ctx) {
			continue
		}
		wait, checks := reapEvery, (<-chan struct{})(nil)
		if r.state != nil {
			if !watching { // a cluster that never has sessions gets no watcher
				watching = true
				stream := watchSessions(hub)
				watcher.Go(func() { forward(ctx, stream, sessionChanged) })
			}
			if !r.state.due.IsZero() {
				wait = min(wait, time.Until(r.state.due))
			}
			if len(r.state.bound) > 0 {
				checks = registryChanged
			}
		}
		timer.Reset(wait)
		select {
		case <-ctx.Done():
		case <-timer.C:
		case <-sessionChanged:
		case <-checks:
		}
	}
}

func watchSessions(hub *watch.Hub) *watch.Stream {
	stream := hub.NewStream()
	stream.ExcludeFromStats()
	key, end := prefixRange(keyspace.ConsulSessions)
	stream.Watch(watch.Request{Key: key, End: end})
	return stream
}

// forward signals each response of a stream from watchSessions until ctx is done.
func forward(ctx context.Context, stream *watch.Stream, wake chan<- struct{}) {
	defer stream.Close()
	for {
		response, err := stream.Next(ctx)
		if err != nil {
			return
		}
		if response.CompactRev > 0 {
			key, end := prefixRange(keyspace.ConsulSessions)
			stream.Watch(watch.Request{Key: key, End: end})
		}
		chanutil.Signal(wake)
	}
}

func prefixRange(prefix string) (key, end []byte) {
	last, _ := interval.Prefix([]byte(prefix)).End()
	return []byte(prefix), []byte(last)
}

// reap runs one round. It reports whether the store changed, which may have made more work.
func (r *sessionReaper) reap(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	v, changes := r.plan(ctx)
	return len(changes) > 0 && r.write(ctx, v, changes) && r.node.View().KV.Rev() != v.KV.Rev()
}

// plan returns the changes to make, and the view that they are based on.
func (r *sessionReaper) plan(ctx context.Context) (*machine.View, []reapChange) {
	if r.node.Leader() != r.node.ID() {
		r.state = nil
		return nil, nil
	}
	if term := r.node.Term(); r.state == nil || term != r.term {
		r.state = nil
		if !hasSessions(r.node.View()) || r.node.ReadBarrier(ctx) != nil {
			return nil, nil
		}
		r.term, r.state = term, newSessionState(r.node.View())
	}
	v := r.node.View()
	r.state.follow(v)
	// Read the clock after the view, so that no delay starts before the write that began it.
	changes := r.state.plan(v, time.Now())
	if len(r.state.bound) == 0 {
		return v, changes
	}
	// A registry that lags must not hold up the other changes for long.
	ctx, cancel := context.WithTimeout(ctx, reapEvery)
	defer cancel()
	if registry, err := r.registry(ctx, 0); err == nil && r.state.hasFailing(registry, time.Now()) {
		// The snapshot may be older than a session and the checks that it was created with.
		if registry, err = r.registry(ctx, v.KV.Rev()); err == nil {
			changes = append(changes, r.state.planFailing(registry, time.Now())...)
		}
	}
	return v, changes
}

// hasSessions reports whether the store has a session or a lock record.
func hasSessions(v *machine.View) bool {
	sessions, _ := v.KV.Entries(prefixRange(keyspace.ConsulSessions))
	locks, _ := v.KV.Entries(prefixRange(keyspace.ConsulLocks))
	return sessions+locks > 0
}

// write makes the changes in batches, and reports whether any batch was accepted.
func (r *sessionReaper) write(ctx context.Context, v *machine.View, changes []reapChange) (accepted bool) {
	// A nested transaction may have only the operations that its parent leaves over.
	size := maxReaperBatch
	if limit := int(v.Settings.MaxTxnOps); limit > 0 {
		size = max(1, min(size, limit-maxChangeOps))
	}
	for len(changes) > 0 && ctx.Err() == nil && r.node.Leader() == r.node.ID() {
		n, bytes := 0, 0
		for ; n < min(size, len(changes)) && bytes < maxReapBytes; n++ {
			bytes += len(changes[n].record)
		}
		accepted = r.commit(ctx, changes[:n]) || accepted
		changes = changes[n:]
	}
	return accepted
}

var reaperAuthor = access.Part{Name: "sessions"}.String()

// commit makes the changes in one transaction, each under its own conditions. If that is refused,
// for example by a quota, it tries each half, so that one key cannot hold up the others.
func (r *sessionReaper) commit(ctx context.Context, changes []reapChange) (accepted bool) {
	var all pb.TxnRequest
	for _, c := range changes {
		all.Success = append(all.Success, opTxn(c.txn))
	}
	err := sweep.ProposeAsRoot(ctx, r.node, r.journal, reaperAuthor, machine.Txn, &all)
	if err == nil || ctx.Err() != nil || r.node.Leader() != r.node.ID() {
		return err == nil
	}
	if half := len(changes) / 2; half > 0 {
		accepted = r.commit(ctx, changes[:half])
		return r.commit(ctx, changes[half:]) || accepted
	}
	now := time.Now()
	r.state.postpone(changes[0].record, now.Add(reaperRetryAfter))
	if now.Sub(r.warnedAt) > time.Minute {
		r.warnedAt = now
		r.log.Warn("cannot free a lock of a Consul session; retrying", "record", changes[0].record, "error", err)
	}
	return false
}
