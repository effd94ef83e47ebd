package keyring

import (
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// The default and the limits of Trust.Lifetime.
const (
	DefaultLifetime = 30 * 24 * time.Hour
	MinLifetime     = 10 * time.Second
	MaxLifetime     = 365 * 24 * time.Hour
)

const caLifetime = 10 * MaxLifetime

// NewAuthority generates a client CA and a peer CA, and returns them with their keys.
func NewAuthority() (a enroll.Authority, keys [][]byte, err error) {
	return NewAuthorityAt(certclock.Now())
}

// NewAuthorityAt is like [NewAuthority], with now as the current time.
func NewAuthorityAt(now time.Time) (a enroll.Authority, keys [][]byte, err error) {
	// Distinct names let verifiers tell the CAs apart during a rotation.
	suffix := strings.ToLower(rand.Text()[:8])
	var certs [][]byte
	for _, name := range []string{"muster client CA ", "muster peer CA "} {
		ca, err := pki.NewAuthorityAt(name+suffix, now, caLifetime)
		if err != nil {
			return a, nil, err
		}
		key, err := ca.MarshalKey()
		if err != nil {
			return a, nil, err
		}
		certs, keys = append(certs, ca.Certificate().Raw), append(keys, key)
	}
	return enroll.Authority{Client: certs[0], Peer: certs[1]}, keys, nil
}

// FirstTrust returns the trust of a cluster that starts with the CAs of a.
func FirstTrust(a enroll.Authority) enroll.Trust {
	return enroll.Trust{
		Generation: 1, Current: enroll.Authority{Client: a.Client, Peer: a.Peer},
		Lineage: [][]byte{a.Client}, Lifetime: int64(DefaultLifetime),
	}
}

// Pin returns the digest of the key in a DER certificate, or "" if it cannot be parsed.
func Pin(der []byte) enroll.Digest {
	c, err := x509.ParseCertificate(der)
	if err != nil {
		return ""
	}
	return enroll.KeyOf(c)
}

// An Order says how one trust relates to another.
type Order int

// The results of [Compare].
const (
	Unrelated Order = iota // of another cluster, or of another branch after a restore
	NotLater
	Later
)

// Compare reports whether a is a later trust than b. The lineage decides before the generation
// does, because a cluster that was restored from an old snapshot reuses generations.
func Compare(a, b *enroll.Trust) Order {
	switch {
	case Pin(a.Current.Client) == Pin(b.Current.Client):
		if a.Generation > b.Generation {
			return Later
		}
		return NotLater
	case descends(a, b), Replaces(a, b):
		return Later
	case descends(b, a), Replaces(b, a):
		return NotLater
	}
	return Unrelated
}

// descends reports whether the lineage of t includes the current CA of ancestor.
func descends(t, ancestor *enroll.Trust) bool {
	pin := Pin(ancestor.Current.Client)
	return slices.ContainsFunc(t.Lineage, func(der []byte) bool { return Pin(der) == pin })
}

func checkTrust(t *enroll.Trust) error {
	rotating := t.Phase == enroll.Trusting || t.Phase == enroll.Issuing
	switch lifetime := time.Duration(t.Lifetime); {
	case t.Generation == 0:
		return errors.New("the trust has no generation")
	case rotating != (t.Other != nil) || !rotating && t.Phase != enroll.Steady:
		return fmt.Errorf("the trusted CAs do not match the phase %.20q", t.Phase)
	case lifetime < MinLifetime || lifetime > MaxLifetime:
		return fmt.Errorf("the certificate lifetime %s is out of range", lifetime)
	}
	var last *x509.Certificate
	for _, der := range t.Lineage {
		c, err := x509.ParseCertificate(der)
		if err == nil && last != nil {
			err = c.CheckSignatureFrom(last)
		}
		if err != nil {
			return fmt.Errorf("the lineage of the CAs is broken: %w", err)
		}
		last = c
	}
	if last == nil || enroll.KeyOf(last) != Pin(t.Current.Client) {
		return errors.New("the lineage does not end with the current CA")
	}
	return nil
}
