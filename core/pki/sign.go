package pki

import (
	"crypto"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/musterhq/muster/internal/identity/certclock"
)

// ErrKeyMismatch means that a private key does not belong to a CA's certificate.
var ErrKeyMismatch = errors.New("the private key does not belong to the CA's certificate")

// ParseAuthority returns the CA with the given DER certificate and PKCS #8 key. The certificate
// need not be self-signed.
func ParseAuthority(certDER, keyDER []byte) (*Authority, error) {
	cert, err := x509.ParseCertificate(certDER)
	if err != nil {
		return nil, fmt.Errorf("cannot parse the CA's certificate: %w", err)
	}
	if !cert.IsCA || cert.KeyUsage != 0 && cert.KeyUsage&x509.KeyUsageCertSign == 0 {
		return nil, fmt.Errorf("%q is not a CA certificate and cannot sign other certificates", cert.Subject)
	}
	parsed, err := x509.ParsePKCS8PrivateKey(keyDER)
	key, ok := parsed.(crypto.Signer)
	if err != nil || !ok {
		return nil, errors.New("the CA's private key is not a signing key in PKCS #8 form")
	}
	if public, ok := key.Public().(interface{ Equal(crypto.PublicKey) bool }); !ok || !public.Equal(cert.PublicKey) {
		return nil, ErrKeyMismatch
	}
	return &Authority{cert: cert, key: key}, nil
}

// Certificate returns the CA's certificate, which the caller must not modify.
func (a *Authority) Certificate() *x509.Certificate { return a.cert }

// MarshalKey returns the CA's private key in PKCS #8 form.
func (a *Authority) MarshalKey() ([]byte, error) { return x509.MarshalPKCS8PrivateKey(a.key) }

// A Leaf describes a certificate for a key that its holder has generated.
type Leaf struct {
	Subject pkix.Name
	Key     crypto.PublicKey
	Usages  []x509.ExtKeyUsage
	Hosts   []string // host names and IP addresses
	Valid   time.Duration
	// Skew is how far this machine's clock is ahead. The certificate ends by the corrected clock,
	// and has begun by both.
	Skew time.Duration
}

// Backdate returns how long before its issue a certificate from [Authority.Sign] becomes valid, to
// allow for clock skew. It is short enough that a new certificate is never near its half-life.
func Backdate(valid time.Duration) time.Duration { return min(valid/10, time.Hour) }

// Sign issues a certificate, which expires no later than the CA.
func (a *Authority) Sign(l Leaf) (*x509.Certificate, error) {
	now := certclock.Now().Add(-l.Skew)
	if now.After(a.cert.NotAfter) {
		return nil, fmt.Errorf("the CA %q expired on %s: check the system clock", a.cert.Subject, a.cert.NotAfter.Format(time.DateOnly))
	}
	t := &x509.Certificate{
		Subject: l.Subject, KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: l.Usages,
		NotBefore: now.Add(min(l.Skew, 0) - Backdate(l.Valid)), NotAfter: now.Add(l.Valid),
	}
	if t.NotAfter.After(a.cert.NotAfter) {
		t.NotAfter = a.cert.NotAfter
	}
	for _, h := range l.Hosts {
		if ip := net.ParseIP(h); ip != nil {
			t.IPAddresses = append(t.IPAddresses, ip)
		} else {
			t.DNSNames = append(t.DNSNames, h)
		}
	}
	return a.signTemplate(t, l.Key)
}

// CrossSign returns a certificate for the name and key of the CA next, signed by a.
func (a *Authority) CrossSign(next *x509.Certificate) (*x509.Certificate, error) {
	return a.signTemplate(&x509.Certificate{
		RawSubject: next.RawSubject, SubjectKeyId: next.SubjectKeyId, NotBefore: next.NotBefore, NotAfter: next.NotAfter,
		IsCA: true, BasicConstraintsValid: true, MaxPathLenZero: true, KeyUsage: next.KeyUsage,
	}, next.PublicKey)
}

// signTemplate signs t, with a random serial number.
func (a *Authority) signTemplate(t *x509.Certificate, key crypto.PublicKey) (*x509.Certificate, error) {
	der, err := x509.CreateCertificate(rand.Reader, t, a.cert, key, a.key)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(der)
}
