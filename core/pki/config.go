package pki

import (
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"
)

// Config names the TLS files and sets the requirements for the remote side. All files are PEM,
// except that the revocation list may be DER.
type Config struct {
	// Cert and Key are presented on incoming connections. ClientCert and ClientKey are presented on
	// outgoing connections, and default to Cert and Key.
	Cert, Key             string
	ClientCert, ClientKey string
	// Auto generates a self-signed certificate if Cert is empty. Such a certificate provides
	// encryption but no authentication.
	Auto bool
	// AutoValid is the lifetime of the generated certificate. The default is one year.
	AutoValid time.Duration
	// CA is the file of trusted CAs for the remote side's certificate.
	CA string
	// ClientAuth requires a client certificate. Setting CA has the same effect.
	ClientAuth bool
	// ClientOptional also accepts clients without a certificate, unless ClientAuth is set. A
	// certificate that a client does present is still verified against CA.
	ClientOptional bool
	// CRL is the path of the certificate revocation list.
	CRL string
	// AllowedNames and AllowedHosts restrict clients by their certificate's common name, or by a
	// host name that it is valid for. One match is enough.
	AllowedNames, AllowedHosts []string

	CipherSuites []string // names as in crypto/tls; ignored for TLS 1.3
	// MinVersion and MaxVersion are "TLS1.2" or "TLS1.3". MinVersion defaults to TLS 1.2, and
	// MaxVersion to the newest version.
	MinVersion, MaxVersion string
	Logger                 *slog.Logger
}

// Used reports whether TLS is configured.
func (c *Config) Used() bool { return c.Cert != "" || c.Key != "" || c.Auto }

// Demands reports whether clients must present a certificate. As in etcd, they must whenever the CA
// field is set, unless ClientOptional is set too.
func (c *Config) Demands() bool { return c.ClientAuth || c.CA != "" && !c.ClientOptional }

// Verifies reports whether clients are asked for a certificate, which may be optional.
func (c *Config) Verifies() bool { return c.ClientAuth || c.CA != "" }

// Validate returns an error for invalid settings. The error refers to each setting by its etcd flag
// name, with the given prefix (such as "peer-") in front.
func (c *Config) Validate(prefix string) error {
	var errs []error
	bad := func(flag, format string, args ...any) {
		errs = append(errs, fmt.Errorf("--%s%s: "+format, append([]any{prefix, flag}, args...)...))
	}
	if (c.Cert == "") != (c.Key == "") {
		bad("cert-file", "a certificate and its key are both required: set --%scert-file and --%skey-file", prefix, prefix)
	}
	if (c.ClientCert == "") != (c.ClientKey == "") {
		bad("client-cert-file", "a certificate and its key are both required: set --%sclient-cert-file and --%sclient-key-file", prefix, prefix)
	}
	if c.ClientAuth && c.CA == "" {
		bad("client-cert-auth", "requires the CA that signs client certificates: set --%strusted-ca-file", prefix)
	}
	if c.ClientOptional && c.CA == "" {
		bad("client-cert-optional", "requires the CA that signs client certificates: set --%strusted-ca-file", prefix)
	}
	if (len(c.AllowedNames) > 0 || len(c.AllowedHosts) > 0) && !c.Demands() {
		bad("cert-allowed-cn", "certificate names can be checked only if client certificates are required: set --%sclient-cert-auth", prefix)
	}
	if _, err := parseCipherSuites(c.CipherSuites); err != nil {
		errs = append(errs, fmt.Errorf("--cipher-suites: %w", err))
	}
	lowest, err := parseVersion(c.MinVersion)
	if err != nil {
		errs = append(errs, fmt.Errorf("--tls-min-version: %w", err))
	}
	highest, err := parseVersion(c.MaxVersion)
	if err != nil {
		errs = append(errs, fmt.Errorf("--tls-max-version: %w", err))
	}
	if highest != 0 && highest < lowest {
		errs = append(errs, fmt.Errorf("--tls-max-version: %s is below --tls-min-version %s", c.MaxVersion, c.MinVersion))
	}
	if len(c.CipherSuites) > 0 && lowest == tls.VersionTLS13 {
		errs = append(errs, errors.New("--cipher-suites: TLS 1.3 has fixed cipher suites: remove this flag, or lower --tls-min-version"))
	}
	return errors.Join(errs...)
}

// parseCipherSuites converts cipher suite names to IDs. It accepts the IANA names, and two older
// names that etcd also accepts.
func parseCipherSuites(names []string) ([]uint16, error) {
	known := map[string]uint16{
		"TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305":   tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
		"TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305": tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
	}
	var good []string
	for _, s := range tls.CipherSuites() {
		known[s.Name] = s.ID
		good = append(good, s.Name)
	}
	for _, s := range tls.InsecureCipherSuites() {
		known[s.Name] = s.ID
	}
	var ids []uint16
	for _, name := range names {
		id, ok := known[strings.ToUpper(name)]
		if !ok {
			return nil, fmt.Errorf("unknown cipher suite %q: choose from %s", name, strings.Join(good, ", "))
		}
		ids = append(ids, id)
	}
	return ids, nil
}

func parseVersion(name string) (uint16, error) {
	if name == "" {
		return 0, nil
	}
	switch strings.TrimLeft(strings.ToUpper(name), "TLSV ") {
	case "1.2":
		return tls.VersionTLS12, nil
	case "1.3":
		return tls.VersionTLS13, nil
	}
	return 0, fmt.Errorf("%q is neither TLS1.2 nor TLS1.3", name)
}
