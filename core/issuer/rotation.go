package issuer

import (
	"context"
	"crypto/x509"
	"errors"
	"slices"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// maxLineage bounds Trust.Lineage, which every handshake of the exchange carries. A machine that
// misses this many rotations must enroll again.
const maxLineage = 32

// advance moves a rotation to its next phase, unless a machine lags or the request is outdated.
func (i *Issuer) advance(ctx context.Context, v *machine.View, r enroll.AdvanceRequest) (enroll.Status, error) {
	s, err := i.status(ctx, v)
	if err != nil || s.Trust.Generation != r.Generation {
		return s, err
	}
	if s.LaggingTotal > 0 && (!r.SkipLagging || s.Lagging[0].Member) {
		return s, nil
	}
	t, by := &s.Trust, access.From(ctx)
	switch t.Phase {
	case enroll.Steady:
		err = i.startRotation(ctx, by, t)
	case enroll.Trusting:
		err = i.issueFromNew(ctx, by, v)
	case enroll.Issuing:
		next := *t
		next.Generation, next.Phase, next.Other = t.Generation+1, enroll.Steady, nil
		err = i.replaceTrust(ctx, by, t.Generation, next)
	}
	if err == nil {
		i.audit(ctx, "advanced the CA rotation", "from-phase", phaseName(t.Phase), "generation", t.Generation+1, "skipped", s.LaggingTotal)
	} else if !errors.Is(err, errConflict) {
		return enroll.Status{}, err
	}
	return i.statusAfterChange(ctx)
}

// startRotation generates new CAs, and makes them trusted beside t.Current.
func (i *Issuer) startRotation(ctx context.Context, by access.Caller, t *enroll.Trust) error {
	// The CAs must have begun by this member's clock and by the majority's.
	authority, keys, err := keyring.NewAuthorityAt(certclock.Now().Add(-max(i.node.ClockSkew(), 0)))
	if err != nil {
		return err
	}
	next := *t
	next.Generation, next.Phase, next.Other = t.Generation+1, enroll.Trusting, &authority
	i.addSpare(next.Generation, keys)
	return i.replaceTrust(ctx, by, t.Generation, next)
}

// issueFromNew makes the new CAs current, and adds the new client CA to the lineage.
func (i *Issuer) issueFromNew(ctx context.Context, by access.Caller, v *machine.View) error {
	t := v.Auth.Trust()
	ring, err := i.completeKeyring(ctx, v)
	if err != nil {
		return err
	}
	if ring.Trust().Generation != t.Generation {
		return errConflict
	}
	successor, err := x509.ParseCertificate(t.Other.Client)
	if err != nil {
		return err
	}
	link, err := ring.ClientCA().CrossSign(successor)
	if err != nil {
		return err
	}
	lineage := slices.Concat(t.Lineage, [][]byte{link.Raw})
	return i.replaceTrust(ctx, by, t.Generation, enroll.Trust{
		Generation: t.Generation + 1, Phase: enroll.Issuing, Current: *t.Other, Other: &t.Current,
		Lineage: lineage[max(0, len(lineage)-maxLineage):], Replaced: t.Replaced, Lifetime: t.Lifetime,
		Addresses: t.Addresses, AddressHistory: t.AddressHistory,
	})
}

// statusAfterChange stores the new trust and returns the status. Asking for the status also makes
// the other members catch up.
func (i *Issuer) statusAfterChange(ctx context.Context) (enroll.Status, error) {
	_ = i.sync(ctx) // Run retries, and the status lists this member as lagging
	return i.Status(ctx)
}
