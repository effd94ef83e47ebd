package server

import (
	"cmp"

	"github.com/musterhq/muster/core/issuer/keyring"
)

// A member remembers --client-cert-auth in its saved settings, which no snapshot holds. The
// requirement therefore travels with the CA keys, and applies to a restored member until a flag
// overrides it. That member passes it on with the keys to each member that enrolls.

// RequiresClientCert reports whether the member in dataDir has saved that its clients need a
// certificate.
func RequiresClientCert(dataDir string) bool {
	s, _ := loadSettings(keyring.Dir(dataDir)) // a start reports damaged settings
	return s.requiresClientCert()
}

func (s *savedSettings) requiresClientCert() bool {
	return s != nil && (s.ClientCertAuth || s.InheritedCertAuth)
}

// InheritClientCertAuth makes the stopped member in dataDir require client certificates, as the
// source of its CA keys did. A member that has saved its own settings at a start keeps them, and
// passes the requirement on only if it has it.
func InheritClientCertAuth(dataDir string) error {
	dir := keyring.Dir(dataDir)
	s, err := loadSettings(dir)
	if err != nil || s != nil && len(s.Client.Listen) > 0 && !s.ClientCertAuth {
		return err
	}
	s = cmp.Or(s, &savedSettings{Provisional: true})
	s.InheritedCertAuth = true
	return s.save(dir)
}

// keepClientCertAuth requires client certificates, unless a flag has decided that.
func (c *Config) keepClientCertAuth() {
	c.TLS.ClientAuth = c.TLS.ClientAuth || !c.managed.certAuthGiven
}

// inheritClientCertAuth is like keepClientCertAuth for a requirement that came with the CA keys.
func (c *Config) inheritClientCertAuth() {
	c.managed.inheritedCertAuth = true
	c.keepClientCertAuth()
}

func (c *Config) hasInheritedCertAuth() bool { return c.managed.inheritedCertAuth && c.TLS.ClientAuth }
