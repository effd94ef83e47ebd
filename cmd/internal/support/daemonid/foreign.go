package daemonid

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/internal/process/systemd"
)

// A token whose CA the identity does not know is a suspect. It belongs to another cluster, or to
// the identity's own after a rotation that the machine has missed. Only that cluster can tell.

// ErrForeignToken means that a daemon's token and its identity belong to different clusters.
var ErrForeignToken = errors.New("the enrollment token is for another cluster")

// StopOnForeignToken calls run, which may open the identities. If the token of one turns out to be
// foreign later, it ends the context of run, and returns that error. An identity may be nil.
func StopOnForeignToken(ctx context.Context, run func(context.Context) error, identities ...*Stored) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	for _, s := range identities {
		if s != nil {
			s.OnForeignToken = cancel
		}
	}

	err := run(ctx)
	if cause := context.Cause(ctx); errors.Is(cause, ErrForeignToken) {
		return cause
	}
	return err
}

// suspectToken replaces the suspect with t, or with none if t is nil or known to be the cluster's.
func (id *Identity) suspectToken(t *enroll.Token) {
	if t != nil && (t.ID == id.TokenID() || id.Trusts(t.Pin)) {
		t = nil
	}
	id.suspect.Store(t)
	chanutil.Signal(id.suspected)
}

// vetToken asks the cluster about the suspect, if there is one. The error matches ErrForeignToken,
// or else says why there is no verdict yet.
func (id *Identity) vetToken(ctx context.Context) error {
	if id.suspect.Load() == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	if !chanutil.Acquire(ctx, id.vetting) {
		return context.Cause(ctx)
	}
	defer func() { <-id.vetting }()

	t := id.suspect.Load()
	if t == nil || id.foreign != nil {
		return id.foreign
	}
	if id.Trusts(t.Pin) { // a renewal has brought the CA
		id.suspect.CompareAndSwap(t, nil)
		return nil
	}

	foreign, err := id.IsForeign(ctx, *t)
	switch {
	case err != nil:
		return err
	case !foreign:
		id.suspect.CompareAndSwap(t, nil)
	case id.suspect.Load() == t: // a reload may have taken it away
		id.foreign = systemd.Final(id.explainForeign(t))
		if id.onForeign != nil {
			id.onForeign(id.foreign)
		}
	}
	return id.foreign
}

func (id *Identity) explainForeign(t *enroll.Token) error {
	move := termescape.Command("mv %s %s",
		termescape.ShellWord(id.Dir()), termescape.ShellWord(profile.AsideDir(id.Dir(), time.Now())))
	return fmt.Errorf("%w (%s) than the identity %s in %s (%s): to stay in the identity's cluster, remove the token; "+
		"to use the token, choose another --data-dir, or run %s if no process needs that identity",
		ErrForeignToken, strings.Join(t.Addresses, ","),
		id.User(), id.Dir(), strings.Join(id.Profile.Endpoints(), ","), move)
}

// vetTokens asks about each suspect until there is a verdict, or ctx ends.
func (id *Identity) vetTokens(ctx context.Context) {
	for {
		select {
		case <-id.suspected:
		case <-ctx.Done():
			return
		}

		for backoff := retry.Jittered(checkEvery/20, checkEvery/2); ; {
			if err := id.vetToken(ctx); err == nil || errors.Is(err, ErrForeignToken) || !backoff.Wait(ctx) {
				break
			}
		}
	}
}

// TLSConfig is like [profile.Profile.TLSConfig], but no handshake succeeds while there is a suspect.
// A daemon that started during an outage thus stops before it reads or writes anything.
func (id *Identity) TLSConfig() (*tls.Config, error) {
	cfg, err := id.Profile.TLSConfig()
	verifyMember := cfg.VerifyConnection
	cfg.VerifyConnection = func(s tls.ConnectionState) error {
		if err := verifyMember(s); err != nil {
			return err
		}

		// A handshake gives this callback no context, and must end before the client's connect timeout.
		ctx, cancel := context.WithTimeout(context.Background(), checkTimeout/2)
		defer cancel()
		if err := id.vetToken(ctx); err != nil {
			return fmt.Errorf("the cluster has not confirmed the enrollment token's CA: %w", err)
		}
		return nil
	}
	return cfg, err
}
