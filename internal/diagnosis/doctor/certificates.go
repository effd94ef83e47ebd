package doctor

import (
	"crypto/x509"
	"math"
	"time"

	"github.com/musterhq/muster/internal/identity/enroll"
)

// The longest times before their expiry at which certificates and CAs are reported. Neither is
// reported before the last fifth of its lifetime, and automatic renewal is due at half of it.
const (
	expiryWarning   = 14 * 24 * time.Hour
	caExpiryWarning = 30 * 24 * time.Hour
)

// A Validity is the period in which a certificate is valid.
type Validity struct {
	NotBefore time.Time `json:"not_before"`
	NotAfter  time.Time `json:"not_after"`
}

func (v Validity) endsSoon(now time.Time, warning time.Duration) bool {
	return v.NotAfter.Sub(now) <= min(warning, v.NotAfter.Sub(v.NotBefore)/5)
}

// A Certificate is the validity period of the certificate served at a URL.
type Certificate struct {
	URL       string    `json:"url"`
	NotBefore time.Time `json:"not_before"`
	NotAfter  time.Time `json:"not_after"`
	Managed   bool      `json:"managed,omitempty"` // the member renews it
}

// DescribeCertificate returns the description of the certificate c that is served at a URL.
func DescribeCertificate(url string, c *x509.Certificate) Certificate {
	return Certificate{URL: url, NotBefore: c.NotBefore, NotAfter: c.NotAfter, Managed: enroll.IsEnrolled(c)}
}

func (e *Exam) checkCertificates(add report) {
	for _, m := range e.Members {
		for _, c := range m.Certificates {
			args := []any{"member", m.name(), "url", c.URL, "time", c.NotAfter}
			switch left := c.NotAfter.Sub(e.Now); {
			case !(Validity{c.NotBefore, c.NotAfter}).endsSoon(e.Now, expiryWarning):
			case c.Managed && left <= 0:
				add("managed_expired", args...)
			case c.Managed:
				add("managed_expires", args...)
			case left <= 0:
				add("certificate_expired", args...)
			default:
				add("certificate_expires", append(args, "hours", int(math.Ceil(left.Hours())))...)
			}
		}
	}
}

// checkAuthorities reports CAs that expire soon as one trouble, because members share their CAs.
func (e *Exam) checkAuthorities(add report) {
	var names []string
	var first time.Time
	for _, m := range e.measured() {
		found := false
		for _, ca := range m.Vitals.CAs {
			if !ca.endsSoon(e.Now, caExpiryWarning) {
				continue
			}
			found = true
			if first.IsZero() || ca.NotAfter.Before(first) {
				first = ca.NotAfter
			}
		}
		if found {
			names = append(names, m.name())
		}
	}
	if len(names) > 0 {
		add("ca_expires", "members", e.joinNames(names), "time", first)
	}
}
