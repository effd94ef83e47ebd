package certmetric

import (
	"bytes"
	"crypto/x509"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/files/textfile"
	"github.com/musterhq/muster/internal/identity/certclock"
)

// ChainFile returns a Func for a PEM file that holds a certificate, followed by any intermediate
// CAs. It reports the first of them to expire, and nothing if path is empty.
func ChainFile(path string) Func {
	f := &file{path: path}
	return func() *x509.Certificate {
		if certs := f.read(); len(certs) > 0 {
			return slices.MinFunc(certs, compareExpiry)
		}
		return nil
	}
}

// CAFile returns a Func for a PEM file of trusted CAs. It reports the CA that NextCA chooses, and
// nothing if path is empty.
func CAFile(path string) Func {
	f := &file{path: path}
	return func() *x509.Certificate { return NextCA(f.read(), certclock.Now()) }
}

// NextCA returns the next of the trusted CAs to expire, or the last one if all have expired. Files
// of CAs often keep obsolete entries, so it skips a CA that has expired, or that was issued again
// with a later expiry. It returns nil if there are no CAs.
func NextCA(cas []*x509.Certificate, now time.Time) (next *x509.Certificate) {
	for _, ca := range cas {
		if ca.NotAfter.Before(now) || next != nil && !ca.NotAfter.Before(next.NotAfter) {
			continue
		}
		if !slices.ContainsFunc(cas, func(other *x509.Certificate) bool {
			return other.NotAfter.After(ca.NotAfter) && bytes.Equal(other.RawSubjectPublicKeyInfo, ca.RawSubjectPublicKeyInfo)
		}) {
			next = ca
		}
	}
	if next == nil && len(cas) > 0 {
		return slices.MaxFunc(cas, compareExpiry)
	}
	return next
}

func compareExpiry(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }

// A file caches the certificates in a PEM file.
type file struct {
	path string

	mu    sync.Mutex
	stamp os.FileInfo
	certs []*x509.Certificate
}

// read returns the file's certificates, and parses them only if the file has changed. Like the
// daemons' connections, it keeps the previous certificates while the file is missing or invalid.
func (f *file) read() []*x509.Certificate {
	if f.path == "" {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	stamp, err := os.Stat(f.path)
	if err != nil || f.stamp != nil && os.SameFile(stamp, f.stamp) && stamp.Size() == f.stamp.Size() && stamp.ModTime().Equal(f.stamp.ModTime()) {
		return f.certs
	}
	certs, err := textfile.Certificates(f.path)
	if err != nil {
		return f.certs
	}
	f.stamp = stamp
	if len(certs) > 0 {
		f.certs = certs
	}
	return f.certs
}
