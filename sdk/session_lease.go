package sdk

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/keyspace"
)

// open grants or adopts the session's lease. It also returns when the request was sent, which is
// the time from which the TTL can safely be counted.
func (s *Session) open(ctx context.Context, cfg sessionConfig) (sent time.Duration, l Lease, err error) {
	sent = s.now()
	if cfg.lease != 0 {
		l, err = s.leases.KeepAliveOnce(ctx, cfg.lease)
	} else {
		l, err = s.grant(ctx, cfg.ttl)
	}
	if err != nil || s.now()-sent <= l.TTL/3 {
		return sent, l, err
	}
	// The call was slow, so it is unknown how much of the TTL is left. Renew the lease.
	id := l.ID
	sent = s.now()
	if l, err = s.leases.KeepAliveOnce(ctx, id); err != nil && cfg.lease == 0 {
		s.revokeLater(revocation{id: id})
		if errors.Is(err, ErrLeaseNotFound) { // another attempt may succeed
			err = fmt.Errorf("%w: the lease expired before its grant was answered: %w", ErrSessionLost, err)
		}
	}
	return sent, l, err
}

// grant creates the session's lease. If a request has an unknown outcome, grant repeats it with the
// same lease ID. If grant fails, it leaves no lease behind.
func (s *Session) grant(ctx context.Context, ttl time.Duration) (Lease, error) {
	id, uncertain := newLeaseID(), false
	for {
		// Limit each attempt, so that one frozen member cannot use up all the time until ctx's
		// deadline.
		attempt, cancel := context.WithTimeout(ctx, max(defaultTimeout, ttl/2))
		l, err := s.leases.Grant(attempt, ttl, WithLeaseID(id))
		if uncertain && errors.Is(err, ErrLeaseExists) {
			// An earlier attempt created the lease, so renew it.
			l, err = s.leases.KeepAliveOnce(attempt, id)
		}
		cancel()
		// Workers need a session to drain a queue that has filled the store, so use the reserve.
		// Its IDs are few enough to collide.
		reserved := keyspace.ClassOfLease(id) != keyspace.ClassNone
		if !uncertain && (!reserved && errors.Is(err, ErrNoSpace) || reserved && errors.Is(err, ErrLeaseExists)) {
			id = keyspace.ReserveLeaseID(rand.Uint32())
			continue
		}
		uncertain = uncertain || errors.Is(err, ErrUnknownOutcome)
		again := IsTransient(err) || uncertain && (errors.Is(err, ErrLeaseNotFound) || errors.Is(err, context.DeadlineExceeded))
		if again && retry.Sleep(ctx, 20*time.Millisecond+rand.N(80*time.Millisecond)) {
			continue
		}
		if err != nil && uncertain {
			s.revokeLater(revocation{id: id, unconfirmed: true})
		}
		return l, err
	}
}

func (s *Session) revokeLater(v revocation) {
	if s.client != nil {
		s.client.revoker.add(v)
	}
}

// abandon schedules the revocation of a lost session's lease. It delays the revocation by the
// session's safety margin, so that the holder has time to stop its work. If the session adopted an
// existing lease, abandon does not revoke it, because others may be using it too.
func (s *Session) abandon() {
	if s.adoptedIn != nil || errors.Is(context.Cause(s.ctx), ErrSessionClosed) {
		return
	}
	s.mu.Lock()
	delay := margin(s.mu.term.ttl)
	s.mu.Unlock()
	s.revokeLater(revocation{id: s.id, due: time.Now().Add(delay)})
}

// closeGrace is the minimum time that Close waits for a revocation, even if its context has ended.
// Close is usually deferred, so the process often exits immediately afterwards and could not finish
// the revocation in the background.
const closeGrace = time.Second

// Close ends the session and revokes its lease, which deletes the attached keys. It blocks until
// the lease is revoked. If ctx has ended, it still waits for up to a second. If the cluster is
// unreachable, Close returns an error, and the client revokes the lease in the background until the
// client is closed. Close may be called more than once.
func (s *Session) Close(ctx context.Context) error {
	s.end()
	s.mu.Lock()
	done := s.mu.orphaned || s.mu.revoked
	s.mu.Unlock()
	if done {
		return nil
	}
	outcome := make(chan error, 1)
	go func() { outcome <- s.revokeUntilClosed(ctx) }()
	least := time.NewTimer(closeGrace)
	defer least.Stop()
	select {
	case err := <-outcome:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-outcome:
		return err
	case <-least.C:
		return fmt.Errorf("sdk: revoke lease %016x: %w; still retrying in the background", s.id, context.Cause(ctx))
	}
}

// revokeUntilClosed is like revoke, but ends with the client instead of with ctx.
func (s *Session) revokeUntilClosed(ctx context.Context) error {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	if s.client != nil {
		defer context.AfterFunc(s.client.revoker.ctx, cancel)() //nolint:contextcheck // the client's lifetime
	}

	err := s.revoke(ctx)
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("sdk: revoke lease %016x: %w", s.id, ErrClosed)
	}
	return err
}

// revoke retries revoking the lease until the outcome is known or the TTL has passed. After the
// TTL, it hands the lease to the client's background revoker.
func (s *Session) revoke(ctx context.Context) error {
	for {
		err := s.leases.Revoke(ctx, s.id)
		if err == nil || errors.Is(err, ErrLeaseNotFound) {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.mu.revoked = true
			return nil
		}
		s.mu.Lock()
		over := s.now() >= s.mu.term.deadline+margin(s.mu.term.ttl)
		s.mu.Unlock()
		if !IsTransient(err) {
			return fmt.Errorf("sdk: revoke lease %016x: %w", s.id, err)
		}
		if over || !retry.Sleep(ctx, 20*time.Millisecond) {
			s.revokeLater(revocation{id: s.id, history: s.adoptedIn})
			return fmt.Errorf("sdk: revoke lease %016x: %w", s.id, err)
		}
	}
}

// Orphan ends the session without revoking its lease. The lease expires unless another client keeps
// it alive.
func (s *Session) Orphan() {
	s.mu.Lock()
	s.mu.orphaned = true
	s.mu.Unlock()
	s.end()
	if s.client != nil && s.adoptedIn == nil {
		s.client.revoker.remove(s.id)
	}
}

// end cancels the session and waits for its goroutines.
func (s *Session) end() {
	s.cancel(fmt.Errorf("%w: lease %016x", ErrSessionClosed, s.id))
	s.workers.Wait()
}
