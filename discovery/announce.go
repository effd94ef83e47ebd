package discovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/clip"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/client/announced"
	"github.com/musterhq/muster/internal/client/localnode"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/presence"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// announcer is the Owner of all records that Announce writes. Because they share one owner, a
// process that starts later with the same instance ID takes the record over.
const announcer = "sdk"

const (
	announceTTL = 15 * time.Second
	// The backoff between registration attempts.
	minAnnounceBackoff = 100 * time.Millisecond
	maxAnnounceBackoff = 5 * time.Second
)

// ErrConflict means that the instance's ID is registered by an agent, by hand or by a process that
// started later.
var ErrConflict = registry.ErrConflict

// An Announcement keeps one instance registered. Its methods are safe for concurrent use.
type Announcement struct {
	client   *sdk.Client
	opts     []sdk.SessionOption
	store    registry.Store
	registry *registry.Registry
	ref      registry.Ref
	term     *term    // nil unless the instance ends with a leadership
	addr     hostAddr // used by start, and then by keepRegistered

	ctx    context.Context // canceled by Close
	cancel context.CancelFunc
	wg     sync.WaitGroup

	// writeLock is held while the record is written. It also guards the next four fields.
	writeLock  chan struct{}
	session    *sdk.Session
	presence   presence.Keeper // lets the members notice that this process has died
	registered bool            // the record has been written at least once
	displaced  bool            // a conflict has been logged, and the record has not been written since

	mu struct {
		sync.Mutex
		reg registry.Registration
		// changed is the current version number of reg, and written is the last version that was
		// stored.
		changed, written int
		redo             context.CancelFunc // makes keepRegistered register the instance again
	}
}

// Announce registers an instance and keeps it registered until Close. It renews the lease in the
// background. If the lease is lost or the record is deleted, it registers the instance again as
// soon as the store is reachable.
//
// The context limits only the first registration. Announce retries it through an outage, so give
// ctx a deadline to fail if the cluster is unreachable. The error then wraps both the context's
// error and the last failure. A permanent error, such as a missing permission or a conflict, is
// returned at once.
//
// If the process exits or closes c without calling Close, the instance becomes suspect, and so leaves
// lookups, within about a second. If its host dies, that takes about five. The record and the lease's
// locks remain until the lease expires. Its TTL is 15 s unless set with sdk.WithTTL. Close revokes
// the lease, even one adopted with sdk.WithSessionLease. To share a leader's lease, use
// [AnnounceLeader].
//
// An endpoint without an address gets that of the agent whose socket c uses, unless this process
// has another network. Otherwise it gets the local address used to reach the cluster, which is
// 127.0.0.1 only if all members are on loopback. If the address changes, the endpoint follows it
// within about 30 s. An empty ID defaults to the host name and the first port. A host name of more
// than 57 characters is cut, and gets a hash of the whole name.
//
// A process that starts later with the same ID takes the record over. If the earlier one still runs,
// it logs a warning with [slog.Default], and registers again once the ID is free.
//
// The instance's health can veto a value that `muster ctl config publish` offers to this process.
func Announce(ctx context.Context, c *sdk.Client, in Instance, opts ...sdk.SessionOption) (*Announcement, error) {
	a := &Announcement{client: c, store: persistentStore{c}}
	a.opts = append([]sdk.SessionOption{sdk.WithTTL(announceTTL)}, opts...)
	if err := a.start(ctx, in.record()); err != nil {
		return nil, err
	}
	return a, nil
}

// start completes the instance, registers it for the first time and keeps it registered.
func (a *Announcement) start(ctx context.Context, in registry.Instance) (err error) {
	service := hostrecord.ServiceName(cmp.Or(in.NS, registry.DefaultNamespace), in.Svc)
	defer func() { err = localnode.NameServices(err, strings.ToLower(service)) }()

	in.Owner, in.Epoch, in.StartUnixMS = announcer, uint64(time.Now().UnixMicro()), time.Now().UnixMilli()
	fillID(&in)
	a.addr = newHostAddr(a.client, in.Endpoints)
	err = retryTransient(ctx, func(ctx context.Context) error { return a.fillAddrs(ctx, &in) })
	if err != nil {
		return fmt.Errorf("announce %s: %w", in.Svc, err)
	}
	in.Normalize()
	a.registry, a.ref, a.writeLock = registry.New(registry.Config{Store: a.store}), in.Ref(), make(chan struct{}, 1)
	if err := in.Validate(registry.Naming{}); err != nil {
		return fmt.Errorf("announce %s: %w", a.ref, err) // fail before a lease is granted
	}
	if err := fillNode(ctx, a.client, &in); err != nil {
		return fmt.Errorf("announce %s: %w", a.ref, err)
	}
	a.mu.reg.Instance = in
	a.ctx, a.cancel = context.WithCancel(context.WithoutCancel(ctx))
	context.AfterFunc(a.ctx, func() {
		a.mu.Lock() // so that a registration in progress cannot undo this
		defer a.mu.Unlock()
		announced.Remove(a)
	})
	if a.term != nil {
		go func() {
			a.withdrawAtEnd()
			a.presence.Stop() // nothing registers any more
		}()
	}

	var s *sdk.Session
	var rev int64
	err = retryTransient(ctx, func(ctx context.Context) (err error) {
		began, previous := time.Now(), a.session
		live := previous != nil && previous.Err() == nil
		s, rev, err = a.register(ctx)
		// A missing lease is permanent only if it is one to adopt (sdk.WithSessionLease). The
		// attempt then has no session, and fails sooner than a new lease could expire.
		if errors.Is(err, sdk.ErrLeaseNotFound) && (live || a.session != previous || time.Since(began) >= time.Second) {
			return fmt.Errorf("%w: %w", sdk.ErrSessionLost, err)
		}
		return err
	})
	if err != nil {
		return errors.Join(fmt.Errorf("announce %s: %w", a.ref, err), a.Close(ctx))
	}
	a.awaitPresence(ctx)
	a.wg.Go(func() { a.keepRegistered(a.ctx, s, rev) })
	return nil
}

// awaitPresence lets the presence stream open, so that even an immediate exit is noticed.
func (a *Announcement) awaitPresence(ctx context.Context) {
	if chanutil.Acquire(ctx, a.writeLock) {
		a.presence.Await(ctx)
		<-a.writeLock
	}
}

// retryTransient repeats a step of the first registration until it succeeds, it fails permanently
// or ctx ends.
func retryTransient(ctx context.Context, step func(context.Context) error) error {
	for backoff := retry.Jittered(minAnnounceBackoff, time.Second); ; {
		// Limit each attempt, so that a frozen member cannot use up all the time.
		once, cancel := context.WithTimeout(ctx, announceTTL)
		err := step(once)
		cancel()
		if !isTransientAtStart(err) {
			return err
		}
		if !backoff.Wait(ctx) {
			return fmt.Errorf("%w: %w", ctx.Err(), err)
		}
	}
}

// isTransientAtStart extends sdk.IsTransient with the errors of a cluster or a host that is still
// starting, and those that a new attempt at registration overcomes.
func isTransientAtStart(err error) bool {
	if e, ok := errors.AsType[*net.DNSError](err); ok && e.Temporary() {
		return true
	}
	is := func(target error) bool { return errors.Is(err, target) }
	return sdk.IsTransient(err) || is(registry.ErrUntold) || is(syscall.ENETUNREACH) ||
		is(sdk.ErrSessionLost) || is(registry.ErrContention) || is(context.DeadlineExceeded)
}

// Ref returns the name of the instance.
func (a *Announcement) Ref() Ref { return Ref(a.ref) }

// Report sets the health of the instance. The instance gets traffic while its status is passing or
// warning. If a member does not respond, Report tries another. If the store is unreachable, Report
// returns an error and the status is written later. If the store is too full to record a failing
// status, the instance is deregistered until the store has free space. The reason is cut at 120 bytes.
func (a *Announcement) Report(ctx context.Context, status Status, reason string) error {
	reason = clip.Valid(reason, registry.MaxReason)
	return a.change(ctx, func(r *registry.Registration) {
		h := registry.Health{Status: registry.Status(status), SinceUnixMS: time.Now().UnixMilli(), Reason: reason}
		h.Answered = h.Status == registry.StatusCritical
		if old := r.Health; old != nil {
			h.Transitions = old.Transitions + 1
		}
		r.Health = &h
	})
}

// Drain takes the instance out of traffic permanently. DNS answers may be cached for a few seconds,
// so keep serving for that long before calling Close. Failures are handled as by Report.
func (a *Announcement) Drain(ctx context.Context) error {
	return a.change(ctx, func(r *registry.Registration) { r.Instance.State = registry.StateDraining })
}

func (a *Announcement) change(ctx context.Context, apply func(*registry.Registration)) error {
	a.mu.Lock()
	apply(&a.mu.reg)
	a.mu.changed++
	a.mu.Unlock()
	_, _, err := a.register(ctx)
	if err != nil {
		a.mu.Lock()
		defer a.mu.Unlock()
		if a.mu.redo != nil {
			a.mu.redo()
		}
	}
	if errors.Is(err, registry.ErrRemoved) {
		// The store is full and has removed the instance, so the instance gets no traffic.
		// keepRegistered registers it again once there is space.
		return nil
	}
	return err
}

// Close deregisters the instance, even if ctx is done (see sdk.Session.Close). If the store is
// unreachable, the instance disappears when its lease expires. Close may be called more than once.
func (a *Announcement) Close(ctx context.Context) error {
	a.cancel()
	a.wg.Wait()
	if a.term != nil {
		return a.awaitWithdrawal(ctx)
	}
	if chanutil.TryAcquire(a.writeLock) {
		return a.closeSession(ctx)
	}
	select {
	case a.writeLock <- struct{}{}:
		return a.closeSession(ctx)
	// A write is still in progress. Close the session in the background once it finishes.
	case <-ctx.Done():
		go func() {
			a.writeLock <- struct{}{}
			_ = a.closeSession(ctx)
		}()
		return ctx.Err()
	}
}

// closeSession deregisters the instance, closes the session and releases writeLock.
func (a *Announcement) closeSession(ctx context.Context) error {
	defer func() { <-a.writeLock }()
	defer a.presence.Stop()
	if a.session == nil {
		return nil
	}
	if a.session.Err() == nil {
		// Deregister before revoking the lease, because readers cannot distinguish a revoked lease
		// from an expired one. If deregistration fails, the revocation still removes the record.
		once, cancel := context.WithTimeout(ctx, time.Second)
		_ = registry.New(registry.Config{Store: a.client}).Deregister(once, a.session.Lease(), a.ref)
		cancel()
	}
	return a.session.Close(ctx)
}

// register writes the record under a live session. It returns that session and a revision at which
// the record existed.
func (a *Announcement) register(ctx context.Context) (s *sdk.Session, rev int64, err error) {
	if !chanutil.Acquire(ctx, a.writeLock) {
		return nil, 0, ctx.Err()
	}
	defer func() { <-a.writeLock }()
	if a.term != nil && a.term.leader.Context().Err() != nil {
		return nil, 0, a.term.leader.Verify(ctx)
	}
	if a.ctx.Err() != nil {
		return nil, 0, fmt.Errorf("announcement of %s is closed", a.ref)
	}
	if s, err = a.openSession(ctx); err != nil {
		return nil, 0, err
	}
	// The stream outlasts the record, in case the process dies during Close.
	hello := presence.Hello{Lease: s.Lease(), Program: true}
	a.presence.Follow(context.WithoutCancel(a.ctx), a.client.Conn(), hello)

	a.mu.Lock()
	reg, version := a.mu.reg, a.mu.changed
	a.mu.Unlock()
	if a.term != nil {
		if reg.Prev, err = a.prepareLeaderWrite(ctx); err != nil {
			return nil, 0, err
		}
	}
	err = a.registry.Register(ctx, s.Lease(), reg)
	a.logDisplacement(ctx, err)
	if err != nil {
		s.Heed(err)
		return nil, 0, err
	}

	r, err := a.store.Get(ctx, a.ref.InstanceKey(), sdk.WithKeysOnly())
	if err != nil {
		return nil, 0, err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.written = version
	if a.ctx.Err() == nil {
		announced.Set(a, r.Header.ClusterID, announced.Name(a.ref.NS, a.ref.Svc, a.ref.ID))
	}
	return s, r.Header.Revision, nil
}

// openSession returns the session for the record. It replaces a lost session, unless that is a
// leader's. The caller must hold writeLock.
func (a *Announcement) openSession(ctx context.Context) (*sdk.Session, error) {
	if a.term != nil {
		return a.term.session, nil
	}
	if a.session != nil {
		if a.session.Err() == nil {
			return a.session, nil
		}
		// Do not revoke the old lease; the new record will replace the one attached to it.
		a.session.Orphan()
	}

	s, err := sdk.NewSession(ctx, a.client, a.opts...)
	if err == nil {
		a.session = s
	}
	return s, err
}

// logDisplacement logs if the result of a write shows that another process has taken the record over
// or given it up. The caller must hold writeLock.
func (a *Announcement) logDisplacement(ctx context.Context, err error) {
	switch {
	case errors.Is(err, ErrConflict) && a.registered && !a.displaced:
		a.displaced = true
		announced.Remove(a)
		slog.WarnContext(ctx, "discovery: this process gets no traffic, because another has registered with its ID",
			"instance", a.ref.String(), "err", err)
	case err == nil:
		if a.displaced {
			slog.InfoContext(ctx, "discovery: this process is registered again", "instance", a.ref.String())
		}
		a.registered, a.displaced = true, false
	}
}

// keepRegistered registers the instance again whenever its record is lost or outdated.
func (a *Announcement) keepRegistered(ctx context.Context, s *sdk.Session, rev int64) {
	for backoff := retry.Jittered(minAnnounceBackoff, maxAnnounceBackoff); ctx.Err() == nil; {
		if s != nil {
			began := time.Now()
			a.awaitLoss(ctx, s, rev)
			if time.Since(began) > maxAnnounceBackoff {
				backoff.Reset()
			}
		}
		// Always wait before retrying. Otherwise two processes that announce the same instance ID
		// would overwrite each other's record in a tight loop.
		if !backoff.Wait(ctx) {
			return
		}
		a.updateAddr(ctx) // a new address may be why the session was lost
		once, cancel := context.WithTimeout(ctx, announceTTL)
		s, rev, _ = a.register(once) // every error is retried
		cancel()
	}
}

// awaitLoss blocks until the session is lost, the record is deleted or taken over, a change could
// not be written, or the host's address has changed.
func (a *Announcement) awaitLoss(ctx context.Context, s *sdk.Session, rev int64) {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, redo := context.WithCancel(ctx)
	defer redo()
	defer context.AfterFunc(s.Context(), redo)()
	a.mu.Lock()
	a.mu.redo = redo
	stored := a.mu.written == a.mu.changed
	a.mu.Unlock()
	if !stored {
		return
	}
	if len(a.addr.endpoints) > 0 {
		wg.Go(func() {
			a.awaitMove(ctx)
			redo()
		})
	}
	for b, err := range a.client.Watch(ctx, a.ref.InstanceKey(), sdk.WithRev(rev+1)) {
		if err != nil {
			return
		}
		for _, e := range b.Events {
			if e.Type == sdk.Delete || e.KV.Lease != s.Lease() {
				return
			}
		}
	}
}
