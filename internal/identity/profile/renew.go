package profile

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
)

const (
	// lockTimeout limits the wait for another writer.
	lockTimeout = time.Second
	// reportTimeout limits the wait for a report, which is repeated later if it fails.
	reportTimeout = 5 * time.Second
)

// errReadOnly means that a profile was provided on a read-only mount, so that it is meant to be
// renewed in memory.
var errReadOnly = errors.New("it is on a read-only mount")

// Renew obtains a new certificate and the current CAs and endpoints, saves them, and reports that to
// the cluster. It tries each member once. It succeeds if the process has the new certificate, even
// if it could not be saved (see [Profile.Unsaved]) or reported (see [Profile.Reported]).
func (p *Profile) Renew(ctx context.Context) error {
	if _, err := p.renew(ctx, p.reload()); err != nil {
		return err
	}
	_ = p.report(ctx) // Keep and Maintain repeat it
	return nil
}

// Reported reports whether the cluster has recorded that the current certificate is stored.
func (p *Profile) Reported() bool { return p.current().Reported }

// Unsaved returns why the current certificate is only in memory, or nil.
func (p *Profile) Unsaved() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.unsaved
}

func (p *Profile) machine(s *state) exchange.Machine {
	p.mu.Lock()
	moves := p.moves
	p.mu.Unlock()
	return exchange.Machine{
		Kind: s.Kind, Name: s.Name, Key: s.key, Addresses: p.addresses(), Pins: s.pins(), Generation: s.Generation,
		Certificate: s.issued.Certificate,
		Rank:        func(a *exchange.Result) int { return s.rank(a, moves) },
	}
}

// renew replaces the certificate of old, unless another goroutine has done so. It returns the chain
// of the member that answered, if any.
func (p *Profile) renew(ctx context.Context, old *state) (exchange.Chain, error) {
	if !chanutil.Acquire(ctx, p.renewing) {
		return nil, fmt.Errorf("cannot renew the certificate of %s: %w", p.User(), context.Cause(ctx))
	}
	defer func() { <-p.renewing }()
	if !bytes.Equal(p.current().Certificate, old.Certificate) {
		return nil, nil
	}
	result, err := p.machine(old).Renew(ctx)
	var s *state
	if err == nil {
		p.mu.Lock()
		moves := p.moves
		p.mu.Unlock()
		s, err = old.renewed(result, moves)
	}
	if err != nil {
		return result.Chain, p.fail(ctx, err)
	}
	p.store(ctx, s)
	return result.Chain, nil
}

// fail records and returns the error of a renewal.
func (p *Profile) fail(ctx context.Context, err error) error {
	var unanswered *exchange.UnansweredError
	switch {
	case errors.As(err, &unanswered) && unanswered.Strangers:
		err = fmt.Errorf("%w; if the cluster was replaced or its CAs were reset, move %s aside and enroll again: %s",
			err, p.dir, enroll.AskForRights(p.Kind(), p.Name()))
	case unanswered != nil:
		err = fmt.Errorf("%w; check that a member is running and reachable", err)
	}
	err = fmt.Errorf("cannot renew the certificate of %s: %w", p.User(), p.FillRights(err))
	if errors.Is(ctx.Err(), context.Canceled) {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.failures++
	if IsDisowned(err) || !IsDisowned(p.failed) { // an outage does not undo a revocation
		p.failed = err
	}
	return err
}

// FillRights completes the advice in err with the identity's last known rights, if the cluster has
// forgotten them.
func (p *Profile) FillRights(err error) error {
	return enroll.FillRights(err, p.Kind(), p.Name(), p.Rights().Flags(p.Kind(), true)...)
}

func isFinal(err error) bool {
	var refusal *enroll.Refusal
	return errors.As(err, &refusal) && refusal.Final()
}

// IsDisowned reports whether err says that the cluster has revoked or forgotten the identity.
func IsDisowned(err error) bool {
	var refusal *enroll.Refusal
	return errors.As(err, &refusal) && (refusal.Code == enroll.IdentityRevoked || refusal.Code == enroll.IdentityUnknown)
}

// store saves s if possible, and makes it or a newer saved state the current one. The caller must
// hold the semaphore.
func (p *Profile) store(ctx context.Context, s *state) {
	p.mu.Lock()
	seen := p.onDisk
	p.mu.Unlock()
	err := p.update(ctx, func(disk *state) (*state, error) {
		if !disk.key.Equal(s.key) {
			return nil, errors.New("it now holds another identity")
		}
		if !bytes.Equal(disk.Certificate, seen) && disk.Generation > s.Generation {
			s = disk // another process has meanwhile renewed at a member that is further ahead
		}
		return s, nil
	})
	p.mu.Lock()
	defer p.mu.Unlock()
	p.setLocked(s)
	p.failed, p.unsaved = nil, nil
	if err == nil {
		p.onDisk = s.Certificate
		return
	}

	remedy := "make the directory writable, or free some disk space"
	if errors.Is(err, errReadOnly) {
		remedy = "renew a writable copy, and replace the mount's source with that"
	}
	p.unsaved = fmt.Errorf(
		"the renewed certificate of %s is only in memory, because it cannot be saved in %s (%w): %s",
		enroll.User(s.Kind, s.Name), p.dir, err, remedy)
}

// update saves the state that change derives from the saved one, unless that is nil.
func (p *Profile) update(ctx context.Context, change func(disk *state) (*state, error)) error {
	d, err := openDirectory(p.dir)
	if err != nil {
		return err
	}
	defer d.close()
	ctx, cancel := context.WithTimeout(ctx, lockTimeout)
	defer cancel()
	if err := d.lock(ctx); err != nil {
		return err
	}
	s, err := d.load()
	if err == nil {
		s, err = change(s)
	}
	if err != nil || s == nil {
		return err
	}

	err = d.save(s)
	if err != nil && p.readOnly && d.isReadOnly(recordFile) {
		return errReadOnly
	}
	return err
}

// resave saves a state that is only in memory. It returns an error if there still is one.
func (p *Profile) resave(ctx context.Context) error {
	if !chanutil.Acquire(ctx, p.renewing) {
		return context.Cause(ctx)
	}
	defer func() { <-p.renewing }()
	p.mu.Lock()
	s, unsaved := p.state, p.unsaved
	p.mu.Unlock()
	if unsaved == nil {
		return nil
	}
	p.store(ctx, s)
	return p.Unsaved()
}

// report tells the cluster which certificate is saved, unless it knows. A certificate that is only
// in memory is not reported, because a restart would lose it.
func (p *Profile) report(ctx context.Context) error {
	p.mu.Lock()
	s, unsaved := p.state, p.unsaved
	p.mu.Unlock()
	if s.Reported || unsaved != nil {
		return nil
	}
	limited, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	err := p.machine(s).Report(limited, enroll.Stored{Generation: s.Generation, NotAfter: s.issued.Certificate.NotAfter.UnixNano()})
	switch {
	case IsDisowned(err):
		return p.fail(ctx, err)
	case isFinal(err): // a restored cluster does not know this generation
		p.Doubt()
		return err
	case err != nil:
		return err
	}
	reported := *s
	reported.Reported = true
	// If this fails, another process repeats the report.
	_ = p.update(ctx, func(disk *state) (*state, error) {
		if !bytes.Equal(disk.Certificate, s.Certificate) {
			return nil, nil
		}
		return &reported, nil
	})
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.state == s {
		p.state = &reported
	}
	return nil
}

// Problem returns what an operator must know about the profile, with the remedy, or nil. If the
// cluster has refused the identity, the error wraps the [enroll.Refusal].
func (p *Profile) Problem() error {
	p.mu.Lock()
	s, failed, unsaved := p.state, p.failed, p.unsaved
	p.mu.Unlock()
	cert, now := s.issued.Certificate, certclock.Now()
	format := func(t time.Time) string { return t.UTC().Format(time.RFC3339) }
	switch expired := now.After(cert.NotAfter); {
	case IsDisowned(failed):
		return failed
	case failed != nil && expired:
		return fmt.Errorf("%w (the certificate expired at %s, and can still be renewed)", failed, format(cert.NotAfter))
	case failed != nil:
		return fmt.Errorf("%w (the certificate expires at %s, and can be renewed later)", failed, format(cert.NotAfter))
	case !s.validAt(now) && (s.skewed() || !expired):
		return fmt.Errorf("the certificate of %s is valid from %s to %s, but the time here is %s: correct the clock of this machine or of the members",
			p.User(), format(cert.NotBefore), format(cert.NotAfter), format(now))
	case expired:
		return fmt.Errorf("the certificate of %s expired at %s: it is renewed as soon as a member is reached", p.User(), format(cert.NotAfter))
	case errors.Is(unsaved, errReadOnly):
		return nil
	}
	return unsaved
}
