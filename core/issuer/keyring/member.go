package keyring

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/enroll"
)

const (
	keyFile        = "member.key"
	serverCertFile = "server.crt"
	peerCertFile   = "peer.crt"
	clientCAFile   = "ca.crt"
	peerCAFile     = "peer-ca.crt"
)

// MemberFiles returns the paths of the files that [Keyring.IssueMember] writes.
func MemberFiles(dir string) (client, peer pki.Config) {
	key := filepath.Join(dir, keyFile)
	return pki.Config{Cert: filepath.Join(dir, serverCertFile), Key: key, CA: filepath.Join(dir, clientCAFile)},
		pki.Config{Cert: filepath.Join(dir, peerCertFile), Key: key, CA: filepath.Join(dir, peerCAFile)}
}

// MemberKey returns the member's private key, which it first creates durably if there is none.
func MemberKey(dir string) (crypto.Signer, error) { return disk{vfs.OS(), dir}.memberKey() }

func (d disk) memberKey() (crypto.Signer, error) {
	b, err := d.read(keyFile)
	if errors.Is(err, os.ErrNotExist) {
		return d.createMemberKey()
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the member's key: %w", err)
	}
	if block, _ := pem.Decode(b); block != nil {
		parsed, _ := x509.ParsePKCS8PrivateKey(block.Bytes)
		if key, ok := parsed.(*ecdsa.PrivateKey); ok && key.Curve == elliptic.P256() {
			return key, nil
		}
	}
	return nil, fmt.Errorf("%s %w: delete it, and the member creates a new key", d.path(keyFile), ErrDamaged)
}

// ReplaceMemberKey gives the member a new key. Its certificates do not match the key until the
// next call to [Keyring.Refresh], and core/pki keeps using the old pair in the meantime.
func (k *Keyring) ReplaceMemberKey() error {
	_, err := k.createMemberKey()
	return err
}

func (d disk) createMemberKey() (crypto.Signer, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	if err := d.write(keyFile, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})); err != nil {
		return nil, err
	}
	return key, nil
}

// Issued describes a member's certificates.
type Issued struct {
	Key      enroll.Digest
	NotAfter time.Time // when the first of them expires
	Renew    time.Time // when the first of them is due
	Renewed  bool      // a certificate was written
}

// IssueMember brings the files of [MemberFiles] up to date. It replaces a certificate that is
// missing, past its half-life, or for another name, key, lifetime, CA or set of hosts. The
// certificates are also valid for the cluster's stable addresses.
func (k *Keyring) IssueMember(name string, hosts []string) error {
	_, err := k.Refresh(name, hosts)
	return err
}

// Refresh is like [Keyring.IssueMember], and also describes the certificates.
func (k *Keyring) Refresh(name string, hosts []string) (Issued, error) {
	return k.RefreshAhead(name, hosts, 0)
}

// RefreshAhead is like [Keyring.Refresh] for a member whose clock is ahead by skew. Issued.Renew is
// by that clock.
func (k *Keyring) RefreshAhead(name string, hosts []string, skew time.Duration) (Issued, error) {
	key, err := k.memberKey()
	if err != nil {
		return Issued{}, err
	}
	// The CAs come first, so that a member never presents a certificate that it does not trust yet.
	var clientCAs, peerCAs [][]byte
	for _, a := range k.content.Trust.Trusted() {
		clientCAs, peerCAs = append(clientCAs, a.Client), append(peerCAs, a.Peer)
	}
	if err := errors.Join(k.writeCertificates(clientCAFile, clientCAs), k.writeCertificates(peerCAFile, peerCAs)); err != nil {
		return Issued{}, err
	}
	for _, address := range k.content.Trust.Addresses {
		if host, _, err := net.SplitHostPort(address); err == nil {
			hosts = append(slices.Clip(hosts), host)
		}
	}
	want := pki.Leaf{
		Subject: enroll.Subject(enroll.Member, name), Key: key.Public(), Hosts: canonicalHosts(hosts),
		Usages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		Valid:  time.Duration(k.content.Trust.Lifetime),
		Skew:   skew,
	}
	server, newServer, err := k.refreshLeaf(serverCertFile, k.client, want)
	if err != nil {
		return Issued{}, err
	}
	peer, newPeer, err := k.refreshLeaf(peerCertFile, k.peer, want)
	if err != nil {
		return Issued{}, err
	}
	return Issued{
		Key: enroll.KeyOf(server), Renewed: newServer || newPeer,
		NotAfter: earlier(server.NotAfter, peer.NotAfter),
		Renew:    earlier(dueAt(server, k.client), dueAt(peer, k.peer)).Add(skew),
	}, nil
}

func earlier(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}

// refreshLeaf returns the certificate in a file, after replacing it if necessary.
func (d disk) refreshLeaf(file string, ca *pki.Authority, want pki.Leaf) (c *x509.Certificate, renewed bool, err error) {
	b, _ := d.read(file) // an unreadable certificate is replaced
	if block, _ := pem.Decode(b); block != nil {
		if c, err := x509.ParseCertificate(block.Bytes); err == nil && isCurrent(c, ca, want) {
			return c, false, nil
		}
	}
	if c, err = ca.Sign(want); err != nil {
		if certclock.Now().After(ca.Certificate().NotAfter) {
			err = fmt.Errorf("%w; if it is right, stop all members and create new CAs with 'muster pki reset'", err)
		}
		return nil, false, err
	}
	chain := [][]byte{c.Raw}
	// An intermediate CA is sent along, for the clients that trust only its root.
	if issuer := ca.Certificate(); !bytes.Equal(issuer.RawIssuer, issuer.RawSubject) {
		chain = append(chain, issuer.Raw)
	}
	return c, true, d.writeCertificates(file, chain)
}

func isCurrent(c *x509.Certificate, ca *pki.Authority, want pki.Leaf) bool {
	hosts := slices.Clone(c.DNSNames)
	for _, ip := range c.IPAddresses {
		hosts = append(hosts, ip.String())
	}
	// Certificates store whole seconds, and end early if their CA does.
	excess := c.NotAfter.Sub(c.NotBefore) - want.Valid - pki.Backdate(want.Valid)
	sameLifetime := excess.Abs() <= time.Second || excess < 0 && c.NotAfter.Equal(ca.Certificate().NotAfter)
	key, ok := c.PublicKey.(*ecdsa.PublicKey)
	now := certclock.Now().Add(-want.Skew)
	return ok && key.Equal(want.Key) && c.Subject.CommonName == want.Subject.CommonName && sameLifetime &&
		slices.Equal(canonicalHosts(hosts), want.Hosts) && !now.Before(c.NotBefore) && now.Before(dueAt(c, ca)) &&
		c.CheckSignatureFrom(ca.Certificate()) == nil
}

// dueAt returns when to renew c: after 45% to 55% of its validity. The random serial number
// supplies the jitter, so the result is the same after a restart.
func dueAt(c *x509.Certificate, ca *pki.Authority) time.Time {
	if c.NotAfter.Equal(ca.Certificate().NotAfter) {
		return c.NotAfter // a new certificate would last no longer
	}
	permille := 450 + time.Duration(c.SerialNumber.Uint64()%101)
	return c.NotBefore.Add(c.NotAfter.Sub(c.NotBefore) / 1000 * permille)
}

// canonicalHosts returns the distinct hosts in order, with IP addresses in their standard form.
func canonicalHosts(hosts []string) []string {
	hosts = slices.Clone(hosts)
	for i, h := range hosts {
		if ip := net.ParseIP(h); ip != nil {
			hosts[i] = ip.String()
		}
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

// writeCertificates writes a PEM file, unless it already has that content.
func (d disk) writeCertificates(file string, ders [][]byte) error {
	var b []byte
	for _, der := range ders {
		b = append(b, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
	}
	if old, err := d.read(file); err == nil && bytes.Equal(old, b) {
		return nil
	}
	return d.write(file, b)
}
