package server

import (
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/core/pki"
)

// addTLSFlags defines the flags for TLS and access control.
func (c *Config) addTLSFlags(fs *pflag.FlagSet) {
	for _, l := range []struct {
		prefix, party string
		to            *pki.Config
	}{
		{"", "clients", &c.TLS},
		{"peer-", "other members", &c.PeerTLS},
	} {
		fs.StringVar(&l.to.Cert, l.prefix+"cert-file", l.to.Cert, "PEM certificate to present to "+l.party+" (reloaded when the file changes)")
		fs.StringVar(&l.to.Key, l.prefix+"key-file", l.to.Key, "private key for --"+l.prefix+"cert-file")
		fs.StringVar(&l.to.CA, l.prefix+"trusted-ca-file", l.to.CA, "CA certificates used to verify "+l.party)
		fs.BoolVar(&l.to.ClientAuth, l.prefix+"client-cert-auth", l.to.ClientAuth, "require a certificate from "+l.party)
	}
	fs.Lookup("client-cert-auth").Usage += "; with authentication enabled, its common name is the user name"
	fs.BoolVar(&c.TLS.ClientOptional, "client-cert-optional", c.TLS.ClientOptional, "let clients present either a certificate, whose common name is the user name, or a password; "+
		"clients without a certificate are refused while authentication is disabled, and always with --client-cert-auth")
	fs.StringVar(&c.TLS.CRL, "client-crl-file", c.TLS.CRL, "revocation list for client certificates")
	fs.StringVar(&c.PeerTLS.CRL, "peer-crl-file", c.PeerTLS.CRL, "revocation list for peer certificates")
	fs.BoolVar(&c.TLS.Auto, "auto-tls", c.TLS.Auto, "serve clients with a self-signed certificate generated at each start (encryption without authentication)")
	fs.BoolVar(&c.PeerTLS.Auto, "peer-auto-tls", c.PeerTLS.Auto, "use self-signed peer certificates generated at each start (encryption without authentication)")
	fs.Var(years(&c.TLS.AutoValid), "self-signed-cert-validity", "validity in years of the certificates of --auto-tls and --peer-auto-tls (default 1)")
	fs.StringVar(&c.TLS.ClientCert, "client-cert-file", c.TLS.ClientCert, "accepted for compatibility with etcd: a member never connects to its own client port")
	fs.StringVar(&c.TLS.ClientKey, "client-key-file", c.TLS.ClientKey, "accepted for compatibility with etcd")
	fs.StringVar(&c.PeerTLS.ClientCert, "peer-client-cert-file", c.PeerTLS.ClientCert, "certificate to present when connecting to other members (default: --peer-cert-file)")
	fs.StringVar(&c.PeerTLS.ClientKey, "peer-client-key-file", c.PeerTLS.ClientKey, "private key for --peer-client-cert-file")
	fs.Var(List(&c.TLS.AllowedHosts, "names"), "client-cert-allowed-hostname", "accept only clients whose certificate is valid for one of these hosts")
	fs.Var(List(&c.PeerTLS.AllowedNames, "names"), "peer-cert-allowed-cn", "accept only peers whose certificate has one of these common names")
	fs.Var(List(&c.PeerTLS.AllowedHosts, "names"), "peer-cert-allowed-hostname", "accept only peers whose certificate is valid for one of these hosts (default: the host in the peer's URL)")
	fs.BoolVar(&c.PeerSkipSAN, "peer-skip-client-san-verification", c.PeerSkipSAN, "accept any peer certificate signed by a trusted CA, even if it is not valid for the peer's host")
	fs.Var(List(&c.TLS.CipherSuites, "names"), "cipher-suites", "cipher suites for TLS 1.2 (default: the Go defaults)")
	fs.StringVar(&c.TLS.MinVersion, "tls-min-version", c.TLS.MinVersion, "minimum TLS version: TLS1.2 or TLS1.3 (default TLS1.2)")
	fs.StringVar(&c.TLS.MaxVersion, "tls-max-version", c.TLS.MaxVersion, "maximum TLS version: TLS1.2 or TLS1.3 (default: the newest supported)")
	fs.Var(List(&c.HostWhitelist, "names"), "host-whitelist",
		"additional host names to accept in plain HTTP requests (*: any); IP addresses, advertised names, "+
			"this host's name and the names in its certificates are always accepted")
	fs.StringVar(&c.InitialRootPasswordFile, "initial-root-password-file", c.InitialRootPasswordFile, "bootstrap the cluster with authentication enabled, using the first line of this file as the root password")
	fs.BoolVar(&c.AllowInsecure, "allow-insecure", c.AllowInsecure, "serve the network without TLS, "+
		"and without authenticating clients or peers; anyone who can connect may then read and write all data")
	for _, name := range []string{"client-cert-file", "client-key-file"} {
		fs.Lookup(name).Hidden = true
	}
}
