package pki

import "crypto/x509"

// Leaf returns the current server certificate.
func (id *Identity) Leaf() *x509.Certificate { return id.current().own.Leaf }
