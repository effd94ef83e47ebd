package authn

import (
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/limit/fairshare"
)

// A ticket is the base64url encoding of these fields:
//
//	version    1 byte
//	key        the signer's public key
//	nonce      random, so that each ticket can be spoiled separately
//	proof      HMAC-SHA256 of the nonce and the password, keyed by the user's bcrypt hash
//	signature  of the fields above, the user's name and the user's bcrypt hash
const (
	ticketVersion = 1
	nonceSize     = 16

	keyAt       = 1
	nonceAt     = keyAt + ed25519.PublicKeySize
	proofAt     = nonceAt + nonceSize
	signatureAt = proofAt + sha256.Size
	ticketSize  = signatureAt + ed25519.SignatureSize

	maxSpoiled = 1 << 14
)

var ticketEncoding = base64.RawURLEncoding

// Tickets issues and checks login tickets. A ticket is a member's signed statement that a password
// matches a user's bcrypt hash. A client that sends it together with the password logs in at any
// member without a bcrypt comparison.
//
// The private key exists only in this value. Members accept its tickets while the public key is
// among auth.State.LoginKeys.
type Tickets struct {
	private  ed25519.PrivateKey
	public   ed25519.PublicKey
	accepted atomic.Uint64

	mu sync.Mutex // makes checking a password and spoiling its ticket one step
	// spoiled holds the tickets that came with a wrong password. A stolen ticket therefore allows
	// only one fast guess.
	spoiled *fairshare.Table[[nonceSize]byte, struct{}]
}

// NewTickets returns a Tickets with a new key.
func NewTickets() *Tickets {
	public, private, _ := ed25519.GenerateKey(nil) // never fails
	return &Tickets{private: private, public: public, spoiled: fairshare.NewTable[[nonceSize]byte, struct{}](maxSpoiled)}
}

// Accepted returns the number of tickets that Check has accepted.
func (t *Tickets) Accepted() uint64 { return t.accepted.Load() }

// Key returns the public key, and reports whether it is recent in s. If it is not, add it to the
// replicated state before calling Issue.
func (t *Tickets) Key(s *auth.State) (key auth.LoginKey, recent bool) {
	key = auth.NewLoginKey(t.public)
	_, recent = findKey(s, key)
	return key, recent
}

// findKey reports whether s lists a key, and whether the key is far from being dropped.
func findKey(s *auth.State, key auth.LoginKey) (listed, recent bool) {
	i := slices.Index(s.LoginKeys(), key)
	return i >= 0, i >= 0 && i < auth.MaxLoginKeys/2
}

// Issue returns a ticket for an attempt whose password was verified against s.
func (t *Tickets) Issue(s *auth.State, a Attempt) string {
	hash := s.User(a.Name).GetPassword()
	b := make([]byte, proofAt, ticketSize)
	b[0] = ticketVersion
	copy(b[keyAt:], t.public)
	_, _ = rand.Read(b[nonceAt:]) // never fails
	b = append(b, proof(hash, b[nonceAt:], a.Password)...)
	return ticketEncoding.EncodeToString(append(b, ed25519.Sign(t.private, statement(b, a.Name, hash))...))
}

// Check reports whether ticket proves that the attempt's password is correct in s. If it does not,
// the password may still be correct, and the caller must ask a [Guard]. A valid ticket that is not
// recent should be replaced.
func (t *Tickets) Check(s *auth.State, a Attempt, ticket string) (valid, recent bool) {
	if len(ticket) != ticketEncoding.EncodedLen(ticketSize) {
		return false, false
	}
	b, err := ticketEncoding.DecodeString(ticket)
	if err != nil || len(b) != ticketSize || b[0] != ticketVersion {
		return false, false
	}
	key, nonce, hash := b[keyAt:nonceAt], [nonceSize]byte(b[nonceAt:proofAt]), s.User(a.Name).GetPassword()
	listed, recent := findKey(s, auth.NewLoginKey(key))
	if !listed || !ed25519.Verify(key, statement(b[:signatureAt], a.Name, hash), b[signatureAt:]) {
		return false, false
	}
	matches := hmac.Equal(b[proofAt:signatureAt], proof(hash, nonce[:], a.Password))
	t.mu.Lock()
	defer t.mu.Unlock()
	if !matches || t.spoiled.Contains(nonce) {
		t.spoiled.Add(a.Name, nonce, struct{}{})
		return false, false
	}
	t.accepted.Add(1)
	return true, recent
}

// proof binds a password to a ticket. The key includes bcrypt's random salt, so a ticket alone
// does not let its holder test passwords.
func proof(hash, nonce []byte, password string) []byte {
	mac := hmac.New(sha256.New, hash)
	mac.Write(nonce)
	mac.Write([]byte(password))
	return mac.Sum(nil)
}

// statement returns the message that a ticket's signature covers.
func statement(fields []byte, name string, hash []byte) []byte {
	b := append([]byte("muster login ticket"), fields...)
	b = append(binary.AppendUvarint(b, uint64(len(hash))), hash...)
	return append(b, name...)
}
