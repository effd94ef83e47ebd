package pki

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"time"
	"weak"

	"github.com/musterhq/muster/internal/files/textfile"
	"github.com/musterhq/muster/internal/identity/certclock"
)

// An Identity holds a member's certificates and trusted CAs for one kind of connection.
type Identity struct {
	cfg   Config
	hosts []string // the hosts of a self-signed certificate; see Config.Auto

	mu struct {
		sync.Mutex
		stamps []os.FileInfo // file metadata at the last check, even if loading failed
		now    *material
		open   map[weak.Pointer[connection]]struct{} // empty without a revocation list
	}
}

// material holds the parsed contents of the TLS files.
type material struct {
	own, client *tls.Certificate
	authorities *x509.CertPool      // nil means the system's CAs
	roots       []*x509.Certificate // the certificates in authorities
	revoked     revoked
	server      *tls.Config
}

// Open loads the files in cfg. hosts are the names and addresses for the self-signed certificate
// that Config.Auto generates.
func Open(cfg Config, hosts ...string) (*Identity, error) {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	cfg.AutoValid = cmp.Or(cfg.AutoValid, 365*24*time.Hour)
	id := &Identity{cfg: cfg, hosts: hosts}
	id.mu.stamps, id.mu.open = id.statFiles(), map[weak.Pointer[connection]]struct{}{}
	var err error
	id.mu.now, err = id.load(nil)
	return id, err
}

func (id *Identity) files() []string {
	c := &id.cfg
	return []string{c.Cert, c.Key, c.ClientCert, c.ClientKey, c.CA, c.CRL}
}

// statFiles returns the FileInfo of each file, or nil for a missing one.
func (id *Identity) statFiles() []os.FileInfo {
	stamps := make([]os.FileInfo, len(id.files()))
	for i, f := range id.files() {
		if f != "" {
			stamps[i], _ = os.Stat(f)
		}
	}
	return stamps
}

// sameFile reports whether a and b describe the same, unchanged file, or are both nil.
func sameFile(a, b os.FileInfo) bool {
	if a == nil || b == nil {
		return a == b
	}
	return os.SameFile(a, b) && a.Size() == b.Size() && a.ModTime().Equal(b.ModTime())
}

// current reloads the files if they have changed, and returns the last valid material.
func (id *Identity) current() *material {
	id.mu.Lock()
	defer id.mu.Unlock()
	stamps := id.statFiles()
	old := id.mu.now
	if slices.EqualFunc(stamps, id.mu.stamps, sameFile) && !old.needsRenewal() {
		return old
	}
	id.mu.stamps = stamps
	m, err := id.load(old)
	if err != nil {
		id.cfg.Logger.Warn("cannot load the changed TLS files, keeping the previous configuration", "error", err)
		return old
	}
	id.cfg.Logger.Info("reloaded the changed TLS files", "certificate", m.own.Leaf.Subject.String(), "valid-until", m.own.Leaf.NotAfter)
	id.mu.now = m
	return m
}

// needsRenewal reports whether the certificate was generated for Config.Auto and is about to
// expire.
func (m *material) needsRenewal() bool {
	return m.own.Leaf.Issuer.CommonName == autoName && m.own.Leaf.NotAfter.Sub(certclock.Now()) < time.Hour
}

// Leaf returns the current server certificate.
func (id *Identity) Leaf() *x509.Certificate { return id.current().own.Leaf }

// ClientLeaf returns the certificate that is currently presented on outgoing connections.
func (id *Identity) ClientLeaf() *x509.Certificate { return id.current().client.Leaf }

// Authorities returns the certificates of the trusted CAs, or nil if Config.CA is empty. The caller
// must not modify the result.
func (id *Identity) Authorities() []*x509.Certificate { return id.current().roots }

// IsFor reports whether the server certificate is valid for host.
func (id *Identity) IsFor(host string) bool { return id.Leaf().VerifyHostname(host) == nil }

func (id *Identity) load(old *material) (*material, error) {
	c, m := &id.cfg, &material{}
	var err error
	switch {
	case c.Cert != "":
		m.own, err = loadKeyPair(c.Cert, c.Key)
	case old != nil && !old.needsRenewal():
		m.own = old.own
	default:
		m.own, err = selfSigned(id.hosts, c.AutoValid)
	}
	if err != nil {
		return nil, err
	}
	m.client = m.own
	if c.ClientCert != "" {
		if m.client, err = loadKeyPair(c.ClientCert, c.ClientKey); err != nil {
			return nil, err
		}
	}
	if c.CA != "" {
		if m.roots, err = loadAuthorities(c.CA); err != nil {
			return nil, err
		}
		m.authorities = x509.NewCertPool()
		for _, root := range m.roots {
			m.authorities.AddCert(root)
		}
	}
	if c.CRL != "" {
		if m.revoked, err = readRevoked(c.CRL); err != nil {
			return nil, err
		}
	}
	m.server = id.serverConfig(m)
	return m, nil
}

func loadKeyPair(cert, key string) (*tls.Certificate, error) {
	c, err := textfile.ReadPEM(cert)
	k, keyErr := textfile.ReadPEM(key)
	if err = errors.Join(err, keyErr); err == nil {
		var p tls.Certificate
		if p, err = tls.X509KeyPair(c, k); err == nil {
			return &p, nil
		}
	}
	return nil, fmt.Errorf("cannot load certificate %s with key %s: %w", cert, key, err)
}

// loadAuthorities reads a file of CA certificates. Like x509.CertPool.AppendCertsFromPEM, it skips
// the blocks that it cannot parse.
func loadAuthorities(file string) (roots []*x509.Certificate, err error) {
	b, err := textfile.ReadPEM(file)
	if err != nil {
		return nil, fmt.Errorf("cannot read the trusted CAs: %w", err)
	}
	for block, rest := pem.Decode(b); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" || len(block.Headers) > 0 {
			continue
		}
		if root, err := x509.ParseCertificate(block.Bytes); err == nil {
			roots = append(roots, root)
		}
	}
	if len(roots) == 0 {
		return nil, fmt.Errorf("trusted CA file %s: no PEM certificate found", file)
	}
	return roots, nil
}

func (id *Identity) baseConfig() *tls.Config {
	// Validate has already rejected values that do not parse.
	ids, _ := parseCipherSuites(id.cfg.CipherSuites)
	lowest, _ := parseVersion(id.cfg.MinVersion)
	highest, _ := parseVersion(id.cfg.MaxVersion)
	return &tls.Config{
		MinVersion: max(lowest, tls.VersionTLS12), MaxVersion: highest, CipherSuites: ids,
		SessionTicketsDisabled: true, // resumption would skip the revocation check
		Time:                   certclock.Now,
	}
}

func (id *Identity) serverConfig(m *material) *tls.Config {
	t := id.baseConfig()
	t.Certificates = []tls.Certificate{*m.own}
	if id.cfg.Verifies() {
		t.ClientAuth, t.ClientCAs = tls.VerifyClientCertIfGiven, m.authorities
		if id.cfg.Demands() {
			t.ClientAuth = tls.RequireAndVerifyClientCert
		}
		t.VerifyConnection = func(s tls.ConnectionState) error { return id.verifyClient(m, s) }
	}
	return t
}

// Server returns the TLS configuration for a listener. protocols lists the ALPN protocols, most
// preferred first.
func (id *Identity) Server(protocols ...string) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS12,
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			return id.Handshake(hello.Conn, protocols...), nil
		},
	}
}

// Handshake is like Server, but returns the configuration for the incoming connection raw. The
// caller may modify it.
func (id *Identity) Handshake(raw net.Conn, protocols ...string) *tls.Config {
	t := id.current().server.Clone()
	t.NextProtos = protocols
	id.trackIncoming(t, raw)
	return t
}

// Client returns the configuration for one outgoing connection to host. With a self-signed
// certificate from Config.Auto and no CA, the connection is encrypted but the server is not
// verified.
func (id *Identity) Client(host string) *tls.Config {
	m := id.current()
	t := id.baseConfig()
	// Present the certificate even if its CA is not among those that the server accepts. The server
	// can then report the reason for rejecting the certificate.
	t.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return m.client, nil }
	t.ServerName, t.RootCAs = host, m.authorities
	t.InsecureSkipVerify = id.cfg.Auto && id.cfg.Cert == "" && id.cfg.CA == ""
	t.VerifyConnection = func(s tls.ConnectionState) error { return m.revoked.check(s.PeerCertificates) }
	return t
}
