package binding

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/files/statefile"
)

// rejectionTTL is how long the rejection of an endpoint is cached before all endpoints are probed
// again.
const rejectionTTL = time.Second

// Config configures a Binding. The zero value is what an SDK client uses by default.
type Config struct {
	Policy Policy
	// File, if set, is the path of a file that preserves the binding across restarts.
	File   string
	Logger *slog.Logger
	// Origin, if set, identifies the cluster to bind to at first. It is called at most once, and
	// only if File does not already name a cluster.
	Origin func() Origin
}

// Binding ties clients to one cluster. See the package comment.
type Binding struct {
	cfg       Config
	epoch     atomic.Pointer[Epoch]                  // written under mu
	recognize func(context.Context, string) Evidence // the function Origin.Recognize, or nil
	// surveying is a channel used as a lock. It is held while the endpoints are probed and the
	// result is applied.
	surveying chan struct{}
	file      statefile.File // written under mu

	mu struct {
		sync.Mutex
		known map[string]bool // endpoints where the bound cluster was seen
		// The sorted list of endpoints as of the last contact with the bound cluster.
		configured   []string
		rejections   map[string]rejection
		missingSince time.Time // when another cluster began to respond in place of the bound one
		// provisional is set while the first cluster that the binding chose has been seen at only a
		// minority of the endpoints. Until then the choice is not final.
		provisional bool
	}
}

type rejection struct {
	*Mismatch
	at time.Time
}

// New returns a binding, restored from cfg.File if possible. [Binding.Status] reports a file that
// cannot be used.
func New(cfg Config) *Binding {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	b := &Binding{cfg: cfg, surveying: make(chan struct{}, 1)}
	b.mu.known, b.mu.rejections = map[string]bool{}, map[string]rejection{}
	id := b.load()
	if !id.Known() && cfg.Origin != nil {
		o := cfg.Origin()
		id, b.recognize = o.Identity, o.Recognize
		b.restore(o.Endpoints)
	}
	b.epoch.Store(newEpoch(id))
	return b
}

// Conn is the part of an SDK client's connection that a binding needs.
type Conn interface {
	Binding() *Binding
	Endpoints() []string
	// Probe returns the identity of the member at an endpoint, or the zero Answer on any failure.
	Probe(ctx context.Context, endpoint string) Answer
}

// Of returns the binding of conn, which must be the result of an SDK client's Conn method.
func Of(conn any) *Binding { return conn.(Conn).Binding() }

// Policy returns the binding's policy.
func (b *Binding) Policy() Policy { return b.cfg.Policy }

// Current returns the current epoch.
func (b *Binding) Current() *Epoch {
	if e := b.epoch.Load(); e.ctx.Err() == nil {
		return e
	}
	// The epoch has ended. Taking the lock waits until adoptLocked has published the next one.
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.epoch.Load()
}

// Check verifies the identity that the member at an endpoint has reported (the argument seen). It
// returns the epoch to which the member belongs, which may be a new one. If the member must not be
// used, it returns a [Mismatch].
func (b *Binding) Check(ctx context.Context, c Conn, endpoint string, seen Identity) (*Epoch, error) {
	endpoints := c.Endpoints()
	if b.MissesHistory(endpoint, seen) {
		return b.checkMissingHistory(ctx, c, endpoint, seen)
	}
	if e, err := b.checkWithoutSurvey(endpoints, endpoint, seen); e != nil || err != nil {
		return e, err
	}
	if !chanutil.Acquire(ctx, b.surveying) {
		return nil, &Mismatch{b.Current().Identity, seen, "the other endpoints have not been checked yet"}
	}
	defer func() { <-b.surveying }()
	if e, err := b.checkWithoutSurvey(endpoints, endpoint, seen); e != nil || err != nil {
		return e, err
	}
	// Probe the endpoints even if ctx is canceled. An interrupted survey would miss members of the
	// bound cluster.
	first := !b.Current().Known()
	s := takeSurvey(context.WithoutCancel(ctx), c, endpoints, func(s Survey) bool { return first && b.recognize == nil && s.HasMajority(s.largest()) })
	if a := s.answers[endpoint]; a.Conflicts(seen) {
		s.answers[endpoint] = Answer{Identity: seen}
	} else {
		seen = seen.completedBy(a.Identity)
		s.answers[endpoint] = Answer{Identity: seen, HasLeader: a.HasLeader, Revision: a.Revision}
	}
	var initial Identity
	var recognized bool
	if first {
		initial, recognized = b.chooseFirst(context.WithoutCancel(ctx), s)
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	defer b.saveLocked()
	bound := b.epoch.Load().Identity
	if !bound.Known() {
		if bound = initial; !bound.Known() {
			return nil, b.rejectLocked(endpoint, &Mismatch{bound, seen, unrecognized})
		}
		b.learnLocked(bound)
		if b.mu.provisional = b.cfg.Policy == Strict && !recognized && 2*s.Count(bound) < len(endpoints); b.mu.provisional {
			b.cfg.Logger.Warn("sdk: "+Provisional, "cluster", bound.String())
		}
	}
	b.recordLocked(s)
	if !seen.Conflicts(bound) {
		return b.epoch.Load(), nil
	}
	adopt, reason := b.decideLocked(s, endpoint, seen)
	if !adopt {
		return nil, b.rejectLocked(endpoint, &Mismatch{bound, seen, reason})
	}
	b.adoptLocked(s, seen, reason)
	return b.epoch.Load(), nil
}

// checkWithoutSurvey is the fast path of Check. It returns nil, nil if the decision requires
// probing all endpoints.
func (b *Binding) checkWithoutSurvey(endpoints []string, endpoint string, seen Identity) (*Epoch, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	bound := b.epoch.Load().Identity
	switch r, rejected := b.mu.rejections[endpoint]; {
	case !seen.Known():
	case !bound.Known() && b.cfg.Policy == Strict && len(endpoints) > 1:
		if rejected && time.Since(r.at) < rejectionTTL {
			return nil, r.Mismatch
		}
		return nil, nil //nolint:nilnil // see the comment above
	case !seen.Conflicts(bound):
		b.confirmLocked(endpoints, endpoint, seen)
		b.saveLocked()
	case b.cfg.Policy == Any:
		b.adoptLocked(Survey{endpoints: endpoints}, seen, replaced)
	case rejected && !r.Seen.Conflicts(seen) && time.Since(r.at) < rejectionTTL:
		return nil, r.Mismatch
	default:
		return nil, nil //nolint:nilnil // see the comment above
	}
	return b.epoch.Load(), nil
}

// learnLocked fills in the identifiers that are missing from the bound cluster's identity. It takes
// them from the argument seen.
func (b *Binding) learnLocked(seen Identity) {
	e := *b.epoch.Load()
	if id := e.completedBy(seen); id != e.Identity {
		if id.History != e.History {
			// The history ID was just learned. Forget the known endpoints, because each must now
			// report that ID to count as known.
			clear(b.mu.known)
		}
		e.Identity, e.ID = id, id.History.String()
		b.epoch.Store(&e)
	}
}

// confirmLocked records that an endpoint leads to the bound cluster, provided that the identity
// reported there (the argument seen) proves it. The caller must have checked that this identity
// does not conflict with the bound one.
func (b *Binding) confirmLocked(endpoints []string, endpoint string, seen Identity) {
	if !seen.proves(b.epoch.Load().Identity) {
		return
	}
	b.learnLocked(seen)
	b.mu.known[endpoint], b.mu.configured, b.mu.missingSince = true, slices.Sorted(slices.Values(endpoints)), time.Time{}
	maps.DeleteFunc(b.mu.known, func(e string, _ bool) bool { return !slices.Contains(endpoints, e) })
	delete(b.mu.rejections, endpoint)
	b.mu.provisional = b.mu.provisional && 2*len(b.mu.known) < len(endpoints)
}

// recordLocked updates the set of endpoints at which the bound cluster has been seen, using the
// answers in the survey s.
func (b *Binding) recordLocked(s Survey) {
	working := false
	for endpoint, a := range s.answers {
		if a.proves(b.epoch.Load().Identity) {
			b.confirmLocked(s.endpoints, endpoint, a.Identity)
			working = working || a.HasLeader
		}
	}
	// While the bound cluster still has a leader, no other cluster can have replaced it. Forget the
	// endpoints that now lead to another cluster. Otherwise the binding could later adopt that
	// cluster merely because it took over a known address.
	for endpoint, a := range s.answers {
		if working && a.Conflicts(b.epoch.Load().Identity) {
			delete(b.mu.known, endpoint)
		}
	}
}

func (b *Binding) rejectLocked(endpoint string, m *Mismatch) *Mismatch {
	if before, ok := b.mu.rejections[endpoint]; !ok || before.Seen.Conflicts(m.Seen) {
		b.cfg.Logger.Warn("sdk: not using an endpoint that leads to another cluster", "endpoint", endpoint, "error", m)
	}
	b.mu.rejections[endpoint] = rejection{m, time.Now()}
	return m
}

// adoptLocked switches the binding to the cluster id. It ends the current epoch before it publishes
// the next, so that no call of an old session can reach the new cluster.
func (b *Binding) adoptLocked(s Survey, id Identity, reason string) {
	old := b.epoch.Load()
	old.end(fmt.Errorf("%w: %w", ErrSessionLost, &Mismatch{old.Identity, id, reason}))
	b.epoch.Store(newEpoch(id))
	clear(b.mu.known)
	clear(b.mu.rejections)
	b.recordLocked(s)
	b.cfg.Logger.Warn("sdk: another cluster has replaced the previous cluster; existing sessions, locks and watches have ended",
		"was", old.String(), "is", id.String(), "reason", reason)
}

// Status describes a binding for an operator.
type Status struct {
	Bound Identity
	// Provisional is set if Bound may still change. The binding would switch to another cluster if
	// that cluster responded at a majority of the endpoints.
	Provisional bool
	// Strangers maps each endpoint that leads to another cluster to the reason why it is not used.
	Strangers map[string]*Mismatch
	// FileErrors reports a file that is damaged or cannot be written.
	FileErrors []error
}

// Status returns the state of the binding with regard to c's endpoints.
func (b *Binding) Status(c Conn) Status {
	endpoints := c.Endpoints()
	b.mu.Lock()
	defer b.mu.Unlock()
	s := Status{Bound: b.epoch.Load().Identity, Provisional: b.mu.provisional, Strangers: map[string]*Mismatch{}, FileErrors: b.fileErrorsLocked()}
	for _, endpoint := range endpoints {
		if r, ok := b.mu.rejections[endpoint]; ok {
			s.Strangers[endpoint] = r.Mismatch
		}
	}
	return s
}
