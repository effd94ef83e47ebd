package cluster

import (
	"crypto/tls"
	"path/filepath"
	"testing"
	"time"

	"github.com/musterhq/muster/sdk"
)

// Credentials holds the paths of a certificate, of its key, and of the CAs that its owner trusts.
type Credentials struct{ CA, Cert, Key string }

// ClientFlags returns the flags that make a client present the certificate. Each flag's name begins
// with prefix, such as "from-".
func (c Credentials) ClientFlags(prefix string) []string {
	return []string{"--" + prefix + "cacert", c.CA, "--" + prefix + "cert", c.Cert, "--" + prefix + "key", c.Key}
}

// Config returns the TLS configuration of a client that presents the certificate.
func (c Credentials) Config(tb Failer) *tls.Config {
	tb.Helper()
	config, err := sdk.LoadTLS(c.CA, c.Cert, c.Key)
	check(tb, err)
	return config
}

// TLSFlags returns the flags of a member that requires certificates from its clients and its peers.
func TLSFlags(client, peer Credentials) []string {
	return []string{
		"--cert-file=" + client.Cert, "--key-file=" + client.Key, "--trusted-ca-file=" + client.CA, "--client-cert-auth",
		"--peer-cert-file=" + peer.Cert, "--peer-key-file=" + peer.Key, "--peer-trusted-ca-file=" + peer.CA, "--peer-client-cert-auth",
	}
}

// A PKI is a directory of certificates that `muster pki` manages.
type PKI string

// NewPKI creates the CAs, and issues certificates for the named members at [Loopback].
func NewPKI(tb testing.TB, members ...string) PKI {
	tb.Helper()
	d := PKI(tb.TempDir())
	d.Run(tb, "init")
	for _, name := range members {
		d.Run(tb, "issue", "member", name, Loopback)
	}
	return d
}

// Run runs a subcommand of `muster pki` on the directory, and requires it to succeed.
func (d PKI) Run(tb testing.TB, args ...string) {
	tb.Helper()
	p := NewDaemon("muster pki")
	p.WorkDir = tb.TempDir()
	binary, err := Build(p.WorkDir)
	check(tb, err)
	check(tb, p.Exec(append([]string{binary, "pki", "--dir", string(d)}, args...)...))
	defer p.Kill()
	if !p.Wait(tb, 2*time.Minute).Success() {
		tb.Fatalf("muster pki %v: %s", args, p.Log())
	}
}

// Path returns the path of a file in the directory.
func (d PKI) Path(name ...string) string {
	return filepath.Join(append([]string{string(d)}, name...)...)
}

// User returns the credentials of a client whose certificate has been issued.
func (d PKI) User(name string) Credentials {
	return Credentials{CA: d.Path("ca.crt"), Cert: d.Path(name, "client.crt"), Key: d.Path(name, "client.key")}
}

// Secure makes the members accept only TLS from their next start, with their certificates in d.
func (c *Cluster) Secure(d PKI) {
	for _, s := range c.Members {
		s.Scheme = "https"
	}
	for _, s := range c.Members {
		client := Credentials{CA: d.Path("ca.crt"), Cert: d.Path(s.Name, "server.crt"), Key: d.Path(s.Name, "server.key")}
		peer := Credentials{CA: d.Path("peer-ca.crt"), Cert: d.Path(s.Name, "peer.crt"), Key: d.Path(s.Name, "peer.key")}
		s.Args = append(append(s.Args, c.initialCluster()), TLSFlags(client, peer)...)
	}
}
