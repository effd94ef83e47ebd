package issuer

import (
	"context"
	"crypto/x509"
	"errors"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// adopt makes an operator's CAs the cluster's. Repeating it with the same CAs only supplies their
// keys again.
func (i *Issuer) adopt(ctx context.Context, v *machine.View, r enroll.AdoptRequest) (enroll.Status, error) {
	next := keyring.FirstTrust(r.Authority)
	if err := checkAdoptable(next, r.Keys); err != nil {
		return enroll.Status{}, fail(codes.InvalidArgument, "cannot adopt these CAs: %v", err)
	}
	if !i.cfg.PeersAuthenticated && len(v.Members) > 1 {
		return enroll.Status{}, fail(codes.FailedPrecondition, "the members cannot exchange the CA keys safely: %s", peerRemedy)
	}
	// The keys are stored only once they are trusted, so that a refused request leaves nothing.
	if v.Auth.Trust() == nil {
		i.addSpare(next.Generation, r.Keys)
		if err := i.replaceTrust(ctx, access.From(ctx), 0, next); err != nil && !errors.Is(err, errConflict) {
			return enroll.Status{}, err
		}
	}
	t := i.node.View().Auth.Trust()
	if !slices.ContainsFunc(t.Trusted(), func(a enroll.Authority) bool {
		return keyring.Pin(a.Client) == keyring.Pin(r.Authority.Client) && keyring.Pin(a.Peer) == keyring.Pin(r.Authority.Peer)
	}) {
		return enroll.Status{}, fail(codes.AlreadyExists, "the cluster already has other CAs: see 'muster ctl pki status'; if their keys are lost, see 'muster pki import' and 'muster pki reset'")
	}
	i.addSpare(t.Generation, r.Keys)
	i.audit(ctx, "adopted CAs", "pin", keyring.Pin(r.Authority.Client))
	// The operator may delete the keys after a success, so they must be on disk by then.
	if err := i.sync(ctx); err != nil {
		return enroll.Status{}, err
	}
	return i.Status(ctx)
}

// checkAdoptable returns an error unless the CAs of t can issue certificates that verify. An
// intermediate CA may be restricted in ways that prevent this.
func checkAdoptable(t enroll.Trust, keys [][]byte) error {
	for _, der := range [][]byte{t.Current.Client, t.Current.Peer} {
		ca, _, err := keyring.MatchKey(der, keys)
		if err != nil {
			return err
		}
		usages := []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
		key, err := newKey()
		if err != nil {
			return err
		}
		leaf, err := ca.Sign(pki.Leaf{Subject: enroll.Subject(enroll.Member, "trial"), Key: key.Public(), Usages: usages, Valid: time.Hour})
		if err != nil {
			return err
		}
		roots := x509.NewCertPool()
		roots.AddCert(ca.Certificate())
		for _, usage := range usages {
			if _, err := leaf.Verify(x509.VerifyOptions{Roots: roots, KeyUsages: []x509.ExtKeyUsage{usage}, CurrentTime: certclock.Now()}); err != nil {
				return errors.New("the CA " + ca.Certificate().Subject.String() + " cannot issue certificates for both servers and clients: " + err.Error())
			}
		}
	}
	return nil
}

func (i *Issuer) export(ctx context.Context, v *machine.View, _ enroll.Empty) (enroll.Keyring, error) {
	ring, err := i.completeKeyring(ctx, v)
	if err != nil && i.Problem() != nil {
		return enroll.Keyring{}, fail(codes.FailedPrecondition, "%v: correct that, or use another member with --endpoints", err)
	}
	if err != nil {
		return enroll.Keyring{}, err
	}
	i.audit(ctx, "exported the CA keys", "generation", ring.Trust().Generation)
	i.cfg.History.Record(history.Event{
		Kind: history.Export, Action: "pki export", Detail: "of the CA keys",
		User: access.From(ctx).User, From: callerAddress(ctx),
	})
	export := ring.Export()
	export.ClientCertAuth = i.cfg.ClientCertAuth
	export.Trust.Exported = certclock.Now().UnixNano() // for a cluster that imports the file
	return export, nil
}

// markExported records that an export with the given client CA was saved. It changes nothing if
// that CA is no longer current.
func (i *Issuer) markExported(ctx context.Context, v *machine.View, pin enroll.Digest) (enroll.Empty, error) {
	return enroll.Empty{}, i.editTrust(ctx, v, func(t *enroll.Trust) bool {
		t.Exported = certclock.Now().UnixNano()
		return keyring.Pin(t.Current.Client) == pin
	})
}

// setLifetime changes the lifetime of certificates. The new generation makes all machines renew.
func (i *Issuer) setLifetime(ctx context.Context, v *machine.View, d time.Duration) (enroll.Status, error) {
	if d < keyring.MinLifetime || d > keyring.MaxLifetime {
		return enroll.Status{}, fail(codes.InvalidArgument, "a certificate lifetime of %s is out of range: choose between %s and %.0fh (one year)",
			d, keyring.MinLifetime, keyring.MaxLifetime.Hours())
	}
	err := i.editTrust(ctx, v, func(t *enroll.Trust) bool {
		changed := t.Lifetime != int64(d)
		t.Generation, t.Lifetime = t.Generation+1, int64(d)
		return changed
	})
	if err != nil {
		return enroll.Status{}, err
	}
	i.audit(ctx, "set the lifetime of certificates", "lifetime", d)
	return i.statusAfterChange(ctx)
}

// editTrust replicates a copy of the trust as modified by edit, unless edit returns false. After a
// conflict, it tries again with the newer trust.
func (i *Issuer) editTrust(ctx context.Context, v *machine.View, edit func(*enroll.Trust) bool) error {
	for ; ; v = i.node.View() {
		next := *v.Auth.Trust()
		if !edit(&next) {
			return nil
		}
		if err := i.replaceTrust(ctx, access.From(ctx), generation(v), next); !errors.Is(err, errConflict) {
			return err
		}
	}
}
