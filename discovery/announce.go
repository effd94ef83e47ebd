package discovery

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/retry"
	"github.com/musterhq/muster/sdk"
)

// announcer owns the records of Announce: of two processes with one id the later one has it.
const announcer = "sdk"

const (
	announceTTL = 15 * time.Second
	// A failed registration is tried again after a while, longer each time.
	minAnnouncePause = 100 * time.Millisecond
	maxAnnouncePause = 5 * time.Second
)

// Announcement is an instance that is kept registered. Its methods may be called from any goroutine.
type Announcement struct {
	client   *sdk.Client
	opts     []sdk.SessionOption
	registry *Registry
	ref      Ref

	ctx    context.Context // until Close
	cancel context.CancelFunc
	wg     sync.WaitGroup

	turn    chan struct{} // held while the record is written; it guards session
	session *sdk.Session

	mu struct {
		sync.Mutex
		reg              Registration
		changed, written int                // how often reg was changed, and as of when it is stored
		redo             context.CancelFunc // has it stored anew
	}
}

// Announce registers an instance, and keeps it registered until Close: its lease is renewed, and if that is lost, or
// somebody deletes the record, the instance is registered again as soon as the store is in reach. ctx bounds the first
// registration only, whose error it returns. The lease lives for 15 s unless sdk.WithTTL says otherwise: so long a process that
// died is still there.
//
// An endpoint without an address gets the one under which others reach this machine: that from which it reaches the cluster, 127.0.0.1
// only if all of the cluster is there. An empty ID is made of the host's name and the first port. A process that is started again with the same ID takes its record over.
func Announce(ctx context.Context, c *sdk.Client, in Instance, opts ...sdk.SessionOption) (*Announcement, error) {
	in.Owner, in.Epoch, in.StartUnixMS = announcer, uint64(time.Now().UnixMicro()), time.Now().UnixMilli()
	if in.ID == "" && len(in.Endpoints) > 0 {
		in.ID = hostLabel() + "-" + strconv.FormatUint(uint64(in.Endpoints[0].Port), 10)
	}
	if in.ID == "" && in.Worker {
		in.ID = hostLabel()
	}
	if err := locate(ctx, c, &in); err != nil {
		return nil, fmt.Errorf("announce %s: endpoints: no address found: %w: give one", in.Svc, err)
	}
	in.Normalize()
	a := &Announcement{
		client: c, opts: append([]sdk.SessionOption{sdk.WithTTL(announceTTL)}, opts...),
		registry: NewRegistry(RegistryConfig{Store: c}), ref: in.Ref(), turn: make(chan struct{}, 1),
	}
	a.mu.reg.Instance = in
	if err := in.Validate(Naming{}); err != nil {
		return nil, fmt.Errorf("announce %s: %w", a.ref, err) // before there is a lease
	}
	a.ctx, a.cancel = context.WithCancel(context.WithoutCancel(ctx))
	s, rev, err := a.register(ctx)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("announce %s: %w", a.ref, err), a.Close(context.WithoutCancel(ctx)))
	}
	a.wg.Go(func() { a.keep(a.ctx, s, rev) })
	return a, nil
}

// locate gives endpoints without an address this machine's.
func locate(ctx context.Context, c *sdk.Client, in *Instance) error {
	missing := func(e Endpoint) bool { return e.Addr == "" }
	if !slices.ContainsFunc(in.Endpoints, missing) {
		return nil
	}
	reach := Reach{Endpoints: c.Endpoints(), Members: func() ([]string, error) {
		members, err := c.MemberList(ctx)
		if err != nil {
			return nil, err
		}
		return Whereabouts(members)
	}}
	ip, err := reach.Addr()
	for errors.Is(err, ErrUntold) {
		if !retry.Sleep(ctx, minAnnouncePause) {
			return err
		}
		ip, err = reach.Addr()
	}
	if err != nil {
		return err
	}
	in.Endpoints = slices.Clone(in.Endpoints)
	for k := range in.Endpoints {
		if missing(in.Endpoints[k]) {
			in.Endpoints[k].Addr = ip.String()
		}
	}
	return nil
}

// hostLabel is the host's name as far as a label can have it, with room for a port.
func hostLabel() string {
	name, _ := os.Hostname()
	name = strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= '0' && r <= '9' {
			return r
		}
		return '-'
	}, strings.ToLower(name))
	if name = strings.Trim(name[:min(len(name), MaxLabel-6)], "-"); name == "" {
		return "host"
	}
	return name
}

// Ref names the instance.
func (a *Announcement) Ref() Ref { return a.ref }

// Report says how the instance is: it gets traffic while it is passing or warning. If the store is out of reach it returns an
// error, and the store is told once it is back. If the store is too full to record a failure, the instance is removed until there is room.
func (a *Announcement) Report(ctx context.Context, status Status, reason string) error {
	return a.change(ctx, func(r *Registration) {
		h := Health{Status: status, SinceUnixMS: time.Now().UnixMilli(), Reason: reason[:min(len(reason), MaxReason)]}
		if old := r.Health; old != nil {
			h.Transitions = old.Transitions + 1
		}
		r.Health = &h
	})
}

// Drain takes the instance out of traffic for good. Answers of DNS may be kept for some seconds: go on serving for as long
// before Close.
func (a *Announcement) Drain(ctx context.Context) error {
	return a.change(ctx, func(r *Registration) { r.Instance.State = StateDraining })
}

func (a *Announcement) change(ctx context.Context, how func(*Registration)) error {
	a.mu.Lock()
	how(&a.mu.reg)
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
	if errors.Is(err, ErrRemoved) {
		return nil // it is out of traffic, and keep registers it again once there is room
	}
	return err
}

// Close removes the instance, also if ctx has ended: see sdk.Session.Close. If the store is out of reach, it goes when its lease
// ends. It may be called again.
func (a *Announcement) Close(ctx context.Context) error {
	a.cancel()
	a.wg.Wait()
	select {
	case a.turn <- struct{}{}:
		return a.leave(ctx)
	default:
	}
	select {
	case a.turn <- struct{}{}:
		return a.leave(ctx)
	case <-ctx.Done(): // a change is being written, and its session would live on
		go func() {
			a.turn <- struct{}{}
			_ = a.leave(ctx)
		}()
		return ctx.Err()
	}
}

// leave ends the session, and the turn.
func (a *Announcement) leave(ctx context.Context) error {
	defer func() { <-a.turn }()
	if a.session == nil {
		return nil
	}
	if a.session.Err() == nil {
		// Readers can't tell a revoked lease from an expired one, but they can tell a deregistration. If it fails, the revocation follows.
		once, cancel := context.WithTimeout(ctx, time.Second)
		_ = a.registry.Deregister(once, a.session.Lease(), a.ref)
		cancel()
	}
	return a.session.Close(ctx)
}

// register writes the record under a session that lives, and returns that and a revision at which the record stood.
func (a *Announcement) register(ctx context.Context) (s *sdk.Session, rev int64, err error) {
	select {
	case a.turn <- struct{}{}:
		defer func() { <-a.turn }()
	case <-ctx.Done():
		return nil, 0, ctx.Err()
	}
	if a.ctx.Err() != nil {
		return nil, 0, fmt.Errorf("announcement of %s is closed", a.ref)
	}
	s = a.session
	if s == nil || s.Err() != nil {
		if s != nil {
			s.Orphan() // what is left of its lease hurts nobody: the new record takes the place of the old
		}
		if s, err = sdk.NewSession(ctx, a.client, a.opts...); err != nil {
			return nil, 0, err
		}
		a.session = s
	}
	a.mu.Lock()
	reg, as := a.mu.reg, a.mu.changed
	a.mu.Unlock()
	if err := a.registry.Register(ctx, s.Lease(), reg); err != nil {
		s.Heed(err)
		return nil, 0, err
	}
	r, err := a.client.Get(ctx, a.ref.InstanceKey(), sdk.WithKeysOnly())
	if err != nil {
		return nil, 0, err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.written = as
	return s, r.Header.Revision, nil
}

// keep registers the instance again whenever its record doesn't stand as it should.
func (a *Announcement) keep(ctx context.Context, s *sdk.Session, rev int64) {
	for backoff := retry.Jittered(minAnnouncePause, maxAnnouncePause); ctx.Err() == nil; {
		if s != nil {
			began := time.Now()
			a.stands(ctx, s, rev)
			if time.Since(began) > maxAnnouncePause {
				backoff.Reset()
			}
		}
		// Not at once either: two processes with one id would take it from each other without end.
		if !backoff.Wait(ctx) {
			return
		}
		once, cancel := context.WithTimeout(ctx, announceTTL)
		s, rev, _ = a.register(once) // again and again, whatever the error
		cancel()
	}
}

// stands returns when the session is lost, the record is deleted or another's, or a change could not be written.
func (a *Announcement) stands(ctx context.Context, s *sdk.Session, rev int64) {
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
