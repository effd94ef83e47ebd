package exchange

import (
	"bytes"
	"crypto"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// A Chain holds the certificates that a member presents: its own, the CA that signed it, and that
// CA's predecessors from newest to oldest.
type Chain []*x509.Certificate

// DescendsFrom reports whether the chain is a member's, and its CA has one of the pins or was
// signed, directly or not, by a CA that has. Trust flows only from old CAs to new ones, so the key
// of a retired CA is useless against a machine that has dropped it. It checks the signatures
// itself, because the CAs of `muster pki init` have a path length of 0.
func (c Chain) DescendsFrom(pins ...enroll.Digest) bool {
	if len(c) == 0 || !slices.Contains(c[0].ExtKeyUsage, x509.ExtKeyUsageServerAuth) {
		return false
	}
	signed := c[0]
	for _, ca := range c[1:] {
		if !ca.IsCA || signed.CheckSignatureFrom(ca) != nil {
			continue // the member's certificate may be from an earlier CA than the newest
		}
		if slices.Contains(pins, enroll.KeyOf(ca)) {
			return true
		}
		signed = ca
	}
	return false
}

// parseResponse decodes a response. It returns a refusal as the error.
func parseResponse(line []byte) (enroll.Response, error) {
	var r enroll.Response
	if !bytes.HasPrefix(line, []byte("{")) || json.Unmarshal(line, &r) != nil {
		// The decoder's error could quote a private key.
		return enroll.Response{}, errors.New("the member's response is malformed")
	}
	if r.Refusal == nil {
		return r, nil
	}
	if r.Refusal.Message == "" {
		r.Refusal.Message = fmt.Sprintf("the member refused the request (%s)", r.Refusal.Code)
	}
	r.Refusal.Message = termescape.Lines(r.Refusal.Message)
	return enroll.Response{Cluster: r.Cluster}, r.Refusal
}

// Issued holds the parsed certificates of a response.
type Issued struct {
	Certificate *x509.Certificate
	CAs         []*x509.Certificate
	Issuer      *x509.Certificate // the element of CAs that signed Certificate
}

// Check returns the certificates of r. It fails unless r holds a certificate for the given key and
// for the identity that r names, and the CA that signed it. It ignores dates.
func Check(r *enroll.Response, kind enroll.Kind, key crypto.PublicKey) (Issued, error) {
	if err := enroll.CheckName(kind, r.Name); err != nil {
		return Issued{}, err
	}
	cert, err := x509.ParseCertificate(r.Certificate)
	if err != nil {
		return Issued{}, fmt.Errorf("the certificate is invalid: %w", err)
	}
	if k, ok := key.(interface{ Equal(crypto.PublicKey) bool }); !ok || !k.Equal(cert.PublicKey) {
		return Issued{}, errors.New("the certificate is for another key")
	}
	if user := enroll.User(kind, r.Name); cert.Subject.CommonName != user || !enroll.IsEnrolled(cert) {
		return Issued{}, fmt.Errorf("the certificate is for %q, not for the identity %s", cert.Subject.CommonName, user)
	}
	issued := Issued{Certificate: cert}
	for _, der := range r.CAs {
		ca, err := x509.ParseCertificate(der)
		if err != nil {
			return Issued{}, fmt.Errorf("a CA certificate is invalid: %w", err)
		}
		issued.CAs = append(issued.CAs, ca)
		if cert.CheckSignatureFrom(ca) == nil {
			issued.Issuer = ca
		}
	}
	if issued.Issuer == nil {
		return Issued{}, errors.New("the certificate is not from one of the cluster's CAs")
	}
	if r.Generation == 0 {
		return Issued{}, errors.New("the generation of the CAs is missing")
	}
	return issued, nil
}

// checkDates returns an error if the certificate der suggests a wrong clock: it is not valid here
// and now, or it ends over an hour before held, which may be nil. [Check] finds other faults.
func checkDates(der []byte, held *x509.Certificate) error {
	cert, _ := x509.ParseCertificate(der) // nil on failure
	if cert == nil || (isValidNow(cert) && (held == nil || held.NotAfter.Sub(cert.NotAfter) <= time.Hour)) {
		return nil
	}

	format := func(t time.Time) string { return t.UTC().Format(time.RFC3339) }
	return fmt.Errorf("the member issued a certificate for %s to %s, but the time here is %s: "+
		"correct the clock of that member or of this machine",
		format(cert.NotBefore), format(cert.NotAfter), format(certclock.Now()))
}

func isValidNow(cert *x509.Certificate) bool {
	now := certclock.Now()
	return !now.Before(cert.NotBefore) && !now.After(cert.NotAfter)
}

// Addresses returns host:port for each of the endpoints that may use TLS over TCP.
func Addresses(endpoints []string) (addresses []string) {
	for _, e := range endpoints {
		if strings.Contains(e, "://") {
			u, err := url.Parse(e)
			if err != nil || u.Scheme != "https" {
				continue
			}
			e = u.Host
		}
		e = strings.TrimSuffix(e, "/")
		if _, _, err := net.SplitHostPort(e); err == nil && !slices.Contains(addresses, e) {
			addresses = append(addresses, e)
		}
	}
	return addresses
}
