package sdk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/credentials"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/signin"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/internal/protocol/refusal"
)

const (
	// dialStagger is how long to wait for a connecting member before also dialing the next one.
	dialStagger = 250 * time.Millisecond
	// demotionPeriod is how long the client avoids a member after a call to that member has failed.
	demotionPeriod = 3 * time.Second
)

// failover chooses a member for each call. It is the grpc.ClientConnInterface behind Client.
//
// The mutex in mu guards the other fields of mu, and is never held during a call.
type failover struct {
	cfg      Config
	tlsCreds credentials.TransportCredentials // for TLS endpoints
	log      *slog.Logger
	root     context.Context // parent of the members' goroutines; never canceled
	done     chan struct{}   // closed when the client is closed
	auth     authenticator
	binding  *binding.Binding
	pulse    pulse.Tracker
	kept     atomic.Pointer[keptStream]
	sessions lazyPool
	finder   *agentFinder // nil unless the client may use its host's agent

	failure      atomic.Pointer[Error]     // the last failure since an answer, or nil; see pace.go
	failedAt     atomic.Pointer[time.Time] // the time of the first such failure
	nextSearch   atomic.Pointer[time.Time] // overdue calls cause no search before it; may be nil
	handshakes   chan struct{}             // a semaphore; see paceHandshake
	hasChoice    atomic.Bool               // there are several endpoints
	mayBeDialing atomic.Bool               // cancelOtherDials may have work

	isStable   atomic.Pointer[func(endpoint string) bool] // recognizes the cluster's stable addresses
	leaderless atomic.Bool                                // "no leader" was reported since the last answer
	redialer   redialer
	dials      dialBudget
	waiting    waiting
	refusals   refusal.Pacer

	mu struct {
		sync.Mutex
		members []*member
		side    map[string]*member // members used only by ConnTo
		ring    []*member          // the members in the order of preference
		changed chan struct{}      // closed and replaced when a connection changes state or the backoff ends
		closed  bool
		pace    pace
		tidy    *time.Timer // nil until it is first needed
	}
}

func newFailover(root context.Context, cfg Config, log *slog.Logger) (*failover, error) {
	secured, err := tlsCredentials(&cfg, log)
	if err != nil {
		return nil, err
	}
	f := &failover{cfg: cfg, tlsCreds: secured, log: log, root: root, binding: newBinding(&cfg)}
	f.auth.account = cmp.Or(cfg.Internal.Account, signin.NewAccount())
	f.finder = newAgentFinder(root, &cfg, f.setEndpoints)
	f.mu.changed = make(chan struct{})
	f.done = make(chan struct{})
	f.handshakes = make(chan struct{}, 1)
	f.mu.pace.pauses = retry.Backoff{First: firstPause, Max: maxPause, Jitter: 0.25}
	f.mu.pace.ended = make(chan struct{})
	f.mu.side = make(map[string]*member)
	if err := f.setEndpoints(cfg.Endpoints); err != nil {
		return nil, errors.Join(err, f.close())
	}
	return f, nil
}

func (f *failover) signal() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.tidyLaterLocked()
	close(f.mu.changed)
	f.mu.changed = make(chan struct{})
}

func (f *failover) close() error {
	f.finder.stop()
	f.mu.Lock()
	if !f.mu.closed {
		close(f.done)
	}
	f.mu.closed = true
	if f.mu.tidy != nil {
		f.mu.tidy.Stop()
	}
	all := slices.AppendSeq(f.mu.members, maps.Values(f.mu.side))
	f.mu.members, f.mu.ring, f.mu.side = nil, nil, nil
	f.mu.Unlock()
	f.signal()
	var errs []error
	for _, m := range all {
		errs = append(errs, m.close())
	}
	return errors.Join(errs...)
}

// Pulse serves [pulse.Of].
func (f *failover) Pulse() *pulse.Tracker { return &f.pulse }

// Endpoints implements [binding.Conn].
func (f *failover) Endpoints() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := make([]string, 0, len(f.mu.members))
	for _, m := range f.mu.members {
		out = append(out, m.name)
	}
	return out
}

// setEndpoints replaces the members. It prefers them in a random order, so that clients with the same
// configuration spread over the cluster, and those of a failed member over all others.
func (f *failover) setEndpoints(names []string) error {
	names, err := expandEndpoints(names)
	if err != nil {
		return err
	}
	parsed := make([]endpoint, 0, len(names))
	for _, n := range names {
		e, err := parseEndpoint(n, f.cfg.usesTLS())
		if err != nil {
			return err
		}
		if !slices.Contains(parsed, e) {
			parsed = append(parsed, e)
		}
	}
	gone, err := f.swap(parsed)
	f.signal()
	for _, m := range gone {
		err = errors.Join(err, m.close())
	}
	return err
}

// swap replaces the member list and returns the members that the caller must close.
func (f *failover) swap(parsed []endpoint) (removed []*member, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.closed {
		return nil, ErrClosed
	}
	removed = f.mu.members
	var fresh []*member // newly created; the caller must close them after an error
	next := make([]*member, 0, len(parsed))
	for _, e := range parsed {
		if i := slices.IndexFunc(removed, func(m *member) bool { return m.endpoint == e }); i >= 0 {
			next = append(next, removed[i])
			removed = slices.Delete(slices.Clone(removed), i, i+1)
			continue
		}
		m, err := f.newMember(f.root, e, false)
		if err != nil {
			return fresh, err
		}
		next, fresh = append(next, m), append(fresh, m)
	}
	f.mu.members, f.mu.ring = next, slices.Clone(next)
	f.hasChoice.Store(len(next) > 1)
	rand.Shuffle(len(next), func(i, j int) { f.mu.ring[i], f.mu.ring[j] = f.mu.ring[j], f.mu.ring[i] })
	return removed, nil
}

func (f *failover) memberFor(name string) (*member, error) {
	name = normalizeEndpoint(name)
	e, err := parseEndpoint(name, f.cfg.usesTLS())
	if err != nil {
		return nil, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.closed {
		return nil, ErrClosed
	}
	for _, m := range f.mu.members {
		if m.endpoint == e {
			return m, nil
		}
	}
	if m := f.mu.side[name]; m != nil {
		return m, nil
	}
	m, err := f.newMember(f.root, e, false)
	if err == nil {
		f.mu.side[name] = m
	}
	return m, err
}

func (f *failover) demote(m *member, cause error) {
	if isNoLeader(cause) {
		f.redialLeaderless(m)
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	m.avoid = time.Now().Add(demotionPeriod)
	if len(f.mu.ring) > 1 && f.mu.ring[0] == m {
		f.rotateLocked(1)
		f.log.Debug("sdk: preferring another member", "left", m.name, "for", f.mu.ring[0].name, "because", cause)
	}
}

// rotateLocked makes the member at the given place in the ring the preferred one.
func (f *failover) rotateLocked(to int) {
	if to > 0 {
		f.mu.ring = slices.Concat(f.mu.ring[to:], f.mu.ring[:to])
		f.tidyLaterLocked()
	}
}

// prefer makes m the preferred member, unless it has been removed.
func (f *failover) prefer(m *member) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if i := slices.Index(f.mu.ring, m); i >= 0 {
		f.rotateLocked(i)
		m.avoid = time.Time{}
	}
}

func (f *failover) membersExcept(m *member) []*member {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(f.mu.ring), func(other *member) bool { return other == m })
}

// pick waits for a usable member. It returns the preferred member if that one is connected, and
// otherwise the first member that connects. If all connections fail, it returns one of the failed
// members, so that the call reports that connection's error.
func (f *failover) pick(ctx context.Context) (*member, error) {
	start := time.Now()
	for {
		m, changed, err := f.choose(time.Since(start))
		if m != nil {
			f.cancelOtherDials(m)
		}
		if m == nil || !m.ready() {
			f.redialStalled()
			f.noteWaiting(0, false)
		}
		if m != nil || err != nil {
			return m, err
		}
		if err := wait(ctx, dialStagger, changed); err != nil {
			return nil, err
		}
	}
}

// choose makes one attempt to find a usable member, on behalf of the method pick. If no member is
// usable yet, it returns a channel to wait on.
func (f *failover) choose(waited time.Duration) (*member, <-chan struct{}, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.closed {
		return nil, nil, ErrClosed
	}
	now := time.Now()
	var second, failing *member
	pending := false
	for i, m := range f.mu.ring {
		isDue := !pending || waited >= time.Duration(i)*dialStagger
		switch {
		case m.ready() && !now.Before(m.avoid):
			f.rotateLocked(i)
			return m, nil, nil
		case m.ready():
			if second == nil {
				second = m
			}
		case m.pending(isDue && m.idle() && f.mayDialLocked()):
			pending = true
		case failing == nil:
			failing = m
		}
	}
	switch {
	case pending && (second == nil || waited < dialStagger):
		return nil, f.mu.changed, nil
	case second != nil:
		return second, nil, nil
	}
	f.rotateLocked(1)
	return failing, nil, nil
}

func (f *failover) waitReady(ctx context.Context) error {
	for {
		_ = f.finder.update(ctx) // the wait below reports the end of ctx
		f.mu.Lock()
		changed, members := f.mu.changed, f.mu.members
		f.mu.Unlock()
		for _, m := range members {
			if m.ready() {
				return nil
			}
			m.pending(true)
		}
		if err := wait(ctx, time.Second, changed); err != nil {
			return fmt.Errorf("%w: none of %q accepted a connection: %w", ErrUnavailable, f.Endpoints(), err)
		}
	}
}

// backoff waits before the next attempt, or until a connection changes state. It returns false if
// ctx has ended.
func (f *failover) backoff(ctx context.Context, attempt int) bool {
	f.mu.Lock()
	changed, n, closed := f.mu.changed, len(f.mu.members), f.mu.closed
	f.mu.Unlock()
	d := backoffDelay(attempt, n, rand.Float64())
	if d == 0 || closed { // if the client is closed, the next attempt reports that
		return ctx.Err() == nil
	}
	// Always sleep briefly, so that a flapping connection cannot cause a busy loop.
	floor := min(d, 10*time.Millisecond)
	return wait(ctx, floor, f.done) == nil && wait(ctx, d-floor, changed) == nil
}

// wait blocks until d has passed or the given channel is closed, and returns nil. If ctx ends
// first, it returns the context's error.
func wait(ctx context.Context, d time.Duration, changed <-chan struct{}) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-changed:
	case <-t.C:
	case <-ctx.Done():
		return ctx.Err()
	}
	return nil
}
