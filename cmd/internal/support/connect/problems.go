package connect

import (
	"crypto/x509"
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/files/textfile"
)

// Problems returns one message for each credential file that is unreadable, invalid or expired.
func (a Access) Problems(now time.Time) (problems []string) {
	if a.PasswordFile != "" {
		if _, err := ReadPassword(a.PasswordFile); err != nil {
			problems = append(problems, fmt.Sprintf("%v; the previous password stays in use until this process restarts", err))
		}
	}
	if _, err := a.TLSConfig(); err != nil {
		problems = append(problems, fmt.Sprintf("%v; the previous files stay in use until this process restarts", err))
	}
	for _, err := range []error{CheckCertificate(a.Cert, now), CheckCAs(a.CA, now)} {
		if err != nil {
			problems = append(problems, err.Error())
		}
	}
	return problems
}

// CheckCertificate returns an error if the first certificate in a PEM file is not valid at the
// given time. It ignores a file that it cannot read.
func CheckCertificate(file string, now time.Time) error {
	certs, _ := textfile.Certificates(file) // an unreadable file has none
	return checkAny(file, certs[:min(1, len(certs))], now)
}

// CheckCAs returns an error if no certificate in a PEM file is valid at the given time. It ignores
// a file that it cannot read.
func CheckCAs(file string, now time.Time) error {
	certs, _ := textfile.Certificates(file) // an unreadable file has none
	return checkAny(file, certs, now)
}

func checkAny(file string, certs []*x509.Certificate, now time.Time) (err error) {
	for _, c := range certs {
		switch {
		case now.After(c.NotAfter):
			err = fmt.Errorf("certificate %q in %s expired at %s: replace the file", c.Subject.CommonName, file, c.NotAfter.UTC().Format(time.RFC3339))
		case now.Before(c.NotBefore):
			err = fmt.Errorf("certificate %q in %s is not valid before %s: check this host's clock", c.Subject.CommonName, file, c.NotBefore.UTC().Format(time.RFC3339))
		default:
			return nil
		}
	}
	return err
}
