package server

import (
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/core/pki"
)

// addTLSFlags puts on what says who is let in, and by which certificates.
func (c *Config) addTLSFlags(fs *pflag.FlagSet) {
	for _, l := range []struct {
		prefix, who string
		to          *pki.Config
	}{
		{"", "clients", &c.TLS},
		{"peer-", "other members", &c.PeerTLS},
	} {
		fs.StringVar(&l.to.Cert, l.prefix+"cert-file", l.to.Cert, "certificate shown to "+l.who+" (a PEM file, read anew when it changes)")
		fs.StringVar(&l.to.Key, l.prefix+"key-file", l.to.Key, "key of --"+l.prefix+"cert-file")
		fs.StringVar(&l.to.CA, l.prefix+"trusted-ca-file", l.to.CA, "authorities whose certificates "+l.who+" must come with")
		fs.BoolVar(&l.to.ClientAuth, l.prefix+"client-cert-auth", l.to.ClientAuth, "demand a certificate of "+l.who)
	}
	fs.Lookup("client-cert-auth").Usage += "; its common name is their user's, once users are on"
	fs.StringVar(&c.TLS.CRL, "client-crl-file", c.TLS.CRL, "list of clients' certificates that are revoked")
	fs.StringVar(&c.PeerTLS.CRL, "peer-crl-file", c.PeerTLS.CRL, "list of members' certificates that are revoked")
	fs.BoolVar(&c.TLS.Auto, "auto-tls", c.TLS.Auto, "serve clients with a certificate made up at each start: it encrypts and proves nothing")
	fs.BoolVar(&c.PeerTLS.Auto, "peer-auto-tls", c.PeerTLS.Auto, "encrypt between members with certificates made up at each start: each believes anybody")
	fs.Var(years{&c.TLS.AutoValid}, "self-signed-cert-validity", "for how many years the certificates of --auto-tls and --peer-auto-tls are valid (default 1)")
	fs.StringVar(&c.TLS.ClientCert, "client-cert-file", c.TLS.ClientCert, "accepted for etcd's sake: this member never is its own client")
	fs.StringVar(&c.TLS.ClientKey, "client-key-file", c.TLS.ClientKey, "accepted for etcd's sake")
	fs.StringVar(&c.PeerTLS.ClientCert, "peer-client-cert-file", c.PeerTLS.ClientCert, "certificate shown to members that this one connects to (default: --peer-cert-file)")
	fs.StringVar(&c.PeerTLS.ClientKey, "peer-client-key-file", c.PeerTLS.ClientKey, "key of --peer-client-cert-file")
	fs.Var(List(&c.TLS.AllowedHosts, "names"), "client-cert-allowed-hostname", "let only clients in whose certificate is good for one of these hosts")
	fs.Var(List(&c.PeerTLS.AllowedNames, "names"), "peer-cert-allowed-cn", "let only members in whose certificate has one of these common names")
	fs.Var(List(&c.PeerTLS.AllowedHosts, "names"), "peer-cert-allowed-hostname", "let only members in whose certificate is good for one of these hosts (default: for the member's own URL)")
	fs.BoolVar(&c.PeerSkipSAN, "peer-skip-client-san-verification", c.PeerSkipSAN, "let members in whose certificate isn't good for their host: any of the authorities' will do")
	fs.Var(List(&c.TLS.CipherSuites, "names"), "cipher-suites", "cipher suites of TLS 1.2 (default: Go's)")
	fs.StringVar(&c.TLS.MinVersion, "tls-min-version", c.TLS.MinVersion, "oldest version of TLS that is spoken: TLS1.2 or TLS1.3 (default TLS1.2)")
	fs.StringVar(&c.TLS.MaxVersion, "tls-max-version", c.TLS.MaxVersion, "newest version of TLS that is spoken: TLS1.2 or TLS1.3 (default: the newest there is)")
	fs.Var(List(&c.HostWhitelist, "names"), "host-whitelist", "host names that HTTP requests without TLS may be for, beside addresses, the advertised names, this machine's own and those in its certificate (*: any)")
	fs.StringVar(&c.InitialRootPasswordFile, "initial-root-password-file", c.InitialRootPasswordFile, "found the cluster with users on; the file's first line is the password of the user root")
	fs.BoolVar(&c.AllowInsecure, "allow-insecure", c.AllowInsecure, "listen beyond this machine without TLS: whoever gets there reads and writes everything")
	for _, name := range []string{"client-cert-file", "client-key-file"} {
		fs.Lookup(name).Hidden = true
	}
}
