package pki

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/internal/files/textfile"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/identity/certclock"
)

// autoName is the common name of the self-signed certificates that Config.Auto generates.
const autoName = "muster automatic, proves nothing"

// An Authority is a certificate authority (CA).
type Authority struct {
	cert *x509.Certificate
	key  crypto.Signer
}

// A Request describes a certificate to issue.
type Request struct {
	CommonName string
	Hosts      []string // a server's host names and IP addresses; empty for a client
	Valid      time.Duration
}

// Issued is a certificate and its key.
type Issued struct {
	der []byte
	key crypto.Signer
}

// NewAuthority creates a self-signed CA.
func NewAuthority(name string, valid time.Duration) (*Authority, error) {
	return NewAuthorityAt(name, certclock.Now(), valid)
}

// NewAuthorityAt is like [NewAuthority], with now as the current time.
func NewAuthorityAt(name string, now time.Time, valid time.Duration) (*Authority, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	t, err := template(name, now, valid)
	if err != nil {
		return nil, err
	}
	t.IsCA, t.BasicConstraintsValid, t.MaxPathLenZero = true, true, true
	t.KeyUsage = x509.KeyUsageCertSign | x509.KeyUsageCRLSign
	der, err := x509.CreateCertificate(rand.Reader, t, t, key.Public(), key)
	if err != nil {
		return nil, err
	}
	cert, err := x509.ParseCertificate(der)
	return &Authority{cert, key}, err
}

// LoadAuthority loads a CA from the files written by Authority.Save.
func LoadAuthority(certFile, keyFile string) (*Authority, error) {
	p, err := loadKeyPair(certFile, keyFile)
	if err != nil {
		return nil, err
	}
	key, ok := p.PrivateKey.(crypto.Signer)
	if !ok || !p.Leaf.IsCA {
		return nil, fmt.Errorf("%s is not a CA certificate and cannot sign other certificates", certFile)
	}
	return &Authority{p.Leaf, key}, nil
}

func template(name string, now time.Time, valid time.Duration) (*x509.Certificate, error) {
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
	if err != nil {
		return nil, err
	}
	return &x509.Certificate{
		SerialNumber: serial,
		Subject:      pkix.Name{CommonName: name},
		NotBefore:    now.Add(-5 * time.Minute), // allow for clock skew
		NotAfter:     now.Add(valid),
	}, nil
}

// Issue signs a certificate with a new key. A certificate with hosts is valid for both servers and
// clients, as a member needs; one without hosts is valid only for clients.
func (a *Authority) Issue(r Request) (*Issued, error) {
	t, err := template(r.CommonName, certclock.Now(), r.Valid)
	if err != nil {
		return nil, err
	}
	t.KeyUsage = x509.KeyUsageDigitalSignature
	t.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	if len(r.Hosts) > 0 {
		t.ExtKeyUsage = append(t.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	}
	for _, h := range r.Hosts {
		if ip := net.ParseIP(h); ip != nil {
			t.IPAddresses = append(t.IPAddresses, ip)
		} else {
			t.DNSNames = append(t.DNSNames, h)
		}
	}
	if t.NotAfter.After(a.cert.NotAfter) {
		t.NotAfter = a.cert.NotAfter // a certificate cannot outlive its CA
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	der, err := x509.CreateCertificate(rand.Reader, t, a.cert, key.Public(), a.key)
	return &Issued{der, key}, err
}

// Revoke adds the certificates in the PEM files certFiles to the revocation list in file.
func (a *Authority) Revoke(file string, certFiles ...string) error {
	var serials []*big.Int
	for _, f := range certFiles {
		c, err := ReadCertificate(f)
		if err != nil {
			return err
		}
		serials = append(serials, c.SerialNumber)
	}
	return a.RevokeSerials(file, serials...)
}

// RevokeSerials adds serial numbers to the revocation list in file, which it creates if necessary.
// A number that is already listed keeps its entry.
func (a *Authority) RevokeSerials(file string, serials ...*big.Int) error {
	now := certclock.Now()
	entries, err := Revocations(file)
	if err != nil {
		return err
	}
	for _, serial := range serials {
		if !slices.ContainsFunc(entries, func(e x509.RevocationListEntry) bool { return e.SerialNumber.Cmp(serial) == 0 }) {
			entries = append(entries, x509.RevocationListEntry{SerialNumber: serial, RevocationTime: now})
		}
	}
	list := &x509.RevocationList{Number: big.NewInt(now.UnixNano()), ThisUpdate: now, NextUpdate: a.cert.NotAfter, RevokedCertificateEntries: entries}
	der, err := x509.CreateRevocationList(rand.Reader, list, a.cert, a.key)
	if err != nil {
		return err
	}
	return writePEM(file, "X509 CRL", der, atomicfile.Options{Mode: 0o644})
}

// Revocations returns the entries of the revocation lists in file. A missing file has none.
func Revocations(file string) (entries []x509.RevocationListEntry, err error) {
	lists, err := readLists(file)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	for _, l := range lists {
		entries = append(entries, l.RevokedCertificateEntries...)
	}
	return entries, nil
}

// ReadCertificate returns the first certificate in a PEM file.
func ReadCertificate(file string) (*x509.Certificate, error) {
	b, err := textfile.ReadPEM(file)
	if err != nil {
		return nil, err
	}
	for block, rest := pem.Decode(b); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" {
			c, err := x509.ParseCertificate(block.Bytes)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", file, err)
			}
			return c, nil
		}
	}
	return nil, fmt.Errorf("%s: no PEM certificate found", file)
}

// WriteCertificate durably writes a certificate in DER form to a PEM file.
func WriteCertificate(file string, der []byte) error {
	return writePEM(file, "CERTIFICATE", der, atomicfile.Options{Mode: 0o644})
}

// Certificate returns the issued certificate.
func (i *Issued) Certificate() (*x509.Certificate, error) { return x509.ParseCertificate(i.der) }

// Save writes the CA's certificate and key.
func (a *Authority) Save(certFile, keyFile string) error {
	return (&Issued{a.cert.Raw, a.key}).Save(certFile, keyFile)
}

// SaveNew is like Save, but fails with [os.ErrExist] if keyFile exists.
func (a *Authority) SaveNew(certFile, keyFile string) error {
	return (&Issued{a.cert.Raw, a.key}).save(certFile, keyFile, true)
}

// Save durably writes the certificate and the key. Only the owner can read the key.
func (i *Issued) Save(certFile, keyFile string) error { return i.save(certFile, keyFile, false) }

func (i *Issued) save(certFile, keyFile string, exclusive bool) error {
	key, err := x509.MarshalPKCS8PrivateKey(i.key)
	if err != nil {
		return err
	}
	if err := writePEM(keyFile, "PRIVATE KEY", key, atomicfile.Options{Mode: 0o600, Exclusive: exclusive}); err != nil {
		return err
	}
	return WriteCertificate(certFile, i.der)
}

// disk is the file system that writePEM uses. Tests replace it.
var disk = vfs.OS()

// writePEM writes one PEM block to file atomically. The temporary file has a random name, so that
// concurrent commands do not collide.
func writePEM(file, kind string, der []byte, o atomicfile.Options) error {
	o.FS, o.Temp = disk, filepath.Join(filepath.Dir(file), ".new-"+rand.Text())
	return atomicfile.WriteFile(file, o, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
}

// selfSigned creates the certificate for Config.Auto, which is kept only in memory.
func selfSigned(hosts []string, valid time.Duration) (*tls.Certificate, error) {
	a, err := NewAuthority(autoName, valid)
	if err != nil {
		return nil, err
	}
	i, err := a.Issue(Request{CommonName: autoName, Hosts: append([]string{"localhost"}, hosts...), Valid: valid})
	if err != nil {
		return nil, err
	}
	leaf, err := x509.ParseCertificate(i.der)
	return &tls.Certificate{Certificate: [][]byte{i.der}, PrivateKey: i.key, Leaf: leaf}, err
}
