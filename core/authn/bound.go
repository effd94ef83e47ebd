package authn

import (
	"encoding/base64"
	"encoding/json"

	"github.com/musterhq/muster/internal/identity/manualcert"
)

// A login that a manually issued certificate obtained is bound to that certificate, of which the
// replicated state knows nothing. The token therefore carries the certificate's
// manualcert.Validity: a signed token as a claim, and a simple token at the end of its random part,
// as the base64url encoding of a version byte and JSON. The token's digest covers it, so the holder
// cannot change it.
const boundVersion = 1

// newBoundToken is like newToken, and binds the token to v unless that is nil.
func newBoundToken(v *manualcert.Validity) string {
	if v == nil {
		return newToken()
	}
	b, _ := json.Marshal(v) // this type always encodes
	return newToken() + base64.RawURLEncoding.EncodeToString(append([]byte{boundVersion}, b...))
}

// outlivesCertificate reports whether the random part of a known token is bound to a certificate that
// has ended, or in a format that this release does not know.
func (u *Users) outlivesCertificate(random string) bool {
	size := base64.RawURLEncoding.EncodedLen(randomSize)
	if len(random) <= size {
		return false
	}
	var v manualcert.Validity
	b, err := base64.RawURLEncoding.DecodeString(random[size:])
	return err != nil || len(b) == 0 || b[0] != boundVersion || json.Unmarshal(b[1:], &v) != nil || u.hasEnded(&v)
}

// hasEnded reports whether the member no longer accepts a certificate. v may be nil.
func (u *Users) hasEnded(v *manualcert.Validity) bool {
	return v != nil && (v.Expired() || u.cfg.Withdrawn != nil && u.cfg.Withdrawn(v))
}
