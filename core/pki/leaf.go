package pki

import "crypto/x509"

// Leaf is the certificate that is presented to whoever connects now.
func (id *Identity) Leaf() *x509.Certificate { return id.current().own.Leaf }
