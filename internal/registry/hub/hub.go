package hub

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// Member provides a hub with revisions and permissions. Except in Revision, each context belongs to
// a stream.
type Member interface {
	// Revision returns the store's revision from a linearizable read.
	Revision(ctx context.Context) (int64, error)
	// Auth returns the current authorization epoch. It is called for each frame and must not block.
	Auth() follow.Auth
	// Permit returns the caller's permissions and their epoch, or the status that ends the stream.
	Permit(ctx context.Context) (Permit, follow.Auth, error)
	// Tab returns the account for the memory of a stream's subscriptions. It may return nil.
	Tab(ctx context.Context) *budget.Tab
	// Reserve waits for n bytes of the memory budget.
	Reserve(ctx context.Context, n int) (release func(), err error)
	// Beat is called after a heartbeat, with the time at which the read before it began.
	Beat(ctx context.Context, confirmed time.Time)
}

// A Hub serves followers. It is a prometheus.Collector.
type Hub struct {
	running chan struct{} // closed when catalog and member are set
	catalog *catalog.Catalog
	member  Member

	work, read chan struct{} // wake the goroutines of Run
	slots      chan struct{} // holds a value for each stream that is sending complete states
	streams    atomic.Int64  // number of followers; written under mu

	changes struct {
		sync.Mutex
		changeSet // since view
	}

	// working is held while view advances and while a topic is built. Only its holder writes view
	// and the content of topics, so it may read them without mu.
	working sync.Mutex

	mu        sync.Mutex // guards the fields below, and those of all topics and followers
	stopped   bool
	view      *view                     // nil until the first round, and while there are no followers
	topics    map[follow.Topic][]*topic // one topic for each variant; the slices are immutable
	unbuilt   []*topic                  // topics whose complete state is wanted
	deltas    retention
	states    retention
	followers [groups]map[*follower]struct{}
	joined    int // number of followers so far
	rounds
	schedule
	counts
}

// A changeSet lists the services and nodes that may have changed in any data centre.
type changeSet struct {
	services map[catalog.ServiceName]struct{}
	nodes    map[string]struct{}
}

// New returns a hub, which serves streams once Run is called.
func New() *Hub {
	h := &Hub{
		running: make(chan struct{}), work: make(chan struct{}, 1), read: make(chan struct{}, 1),
		slots: make(chan struct{}, sendSlots), topics: map[follow.Topic][]*topic{},
		deltas: retention{limit: 64 << 20, minAge: 5 * time.Second, maxAge: 2 * time.Minute},
		states: retention{limit: 32 << 20, minAge: time.Second, maxAge: 10 * time.Second},
	}
	for i := range h.followers {
		h.followers[i] = map[*follower]struct{}{}
	}
	return h
}

// Register adds the gRPC service to r.
func (h *Hub) Register(r grpc.ServiceRegistrar) { musterpb.RegisterRegistryServer(r, h) }

// Changed must be called from the catalog's OnChange function.
func (h *Hub) Changed(ch catalog.Change) {
	// Without followers there are no topics, and a new follower's first round takes a new snapshot.
	if h.streams.Load() == 0 {
		return
	}
	c := &h.changes
	c.Lock()
	defer c.Unlock()
	if c.services == nil {
		c.changeSet = changeSet{map[catalog.ServiceName]struct{}{}, map[string]struct{}{}}
	}
	for _, n := range ch.Services {
		c.services[n] = struct{}{}
	}
	for _, n := range ch.Far {
		c.services[n] = struct{}{}
	}
	for _, n := range ch.Hosts {
		c.nodes[n.Node] = struct{}{}
	}
	chanutil.Signal(h.work)
}

// Run serves the catalog until ctx ends, and then ends all streams. The catalog must have a snapshot
// and must follow links. Run may be called only once.
func (h *Hub) Run(ctx context.Context, c *catalog.Catalog, m Member) {
	h.catalog, h.member = c, m
	close(h.running)
	var reader sync.WaitGroup
	defer reader.Wait()
	reader.Go(func() { h.runRounds(ctx) })
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for lag := time.Duration(0); ; {
		select {
		case <-h.work:
		case <-timer.C:
		case <-ctx.Done():
			h.stop()
			return
		}
		h.advance()
		h.build()
		if next := h.runDue(time.Now()); !next.IsZero() {
			timer.Reset(time.Until(next))
		}
		// The scheduler has no priorities, and each step of a renewal waits behind all woken followers.
		// Further work therefore waits until they have run.
		h.wakeBatch(lag)
		lag = 0
		if len(h.work) > 0 {
			yielded := time.Now()
			runtime.Gosched()
			lag = time.Since(yielded)
		}
	}
}

func (h *Hub) stop() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.stopped = true
	for f := range h.allFollowers {
		f.end(errStopped)
	}
}

// allFollowers iterates over the followers. The caller holds h.mu.
func (h *Hub) allFollowers(yield func(*follower) bool) {
	for _, group := range h.followers {
		for f := range group {
			if !yield(f) {
				return
			}
		}
	}
}

// advance moves the view and all topics to the catalog's latest snapshot.
func (h *Hub) advance() {
	h.working.Lock()
	defer h.working.Unlock()
	var (
		snap    *catalog.Snapshot
		changed changeSet
	)
	h.catalog.Settled(func(s *catalog.Snapshot) {
		h.changes.Lock()
		defer h.changes.Unlock()
		snap, changed, h.changes.changeSet = s, h.changes.changeSet, changeSet{}
	})
	old := h.view
	if old != nil && old.local == snap {
		return
	}
	now := newView(snap, old)
	var deltas []*delta
	if old != nil {
		deltas = diff(old, now, changed, h.builtTopics)
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	h.view = now
	at := time.Now()
	for _, d := range deltas {
		h.publish(d, now.rev, at)
	}
	if old != nil && old.shape != now.shape {
		h.wakeAll()
	}
}

// builtTopics returns the variants of a topic that have a digest. The caller holds h.working.
func (h *Hub) builtTopics(name follow.Topic) (built []*topic) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, t := range h.topics[name] {
		if t.built {
			built = append(built, t)
		}
	}
	return built
}
