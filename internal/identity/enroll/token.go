package enroll

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/crc32"
	"net"
	"strings"

	"github.com/musterhq/muster/internal/base/lazyregexp"
)

// A token's text is "muster1." followed by these fields in unpadded base64url:
//
//	size  field
//	32    pin
//	6     ID
//	32    secret
//	      kind[/purpose], name and addresses, separated by spaces
//	4     CRC-32 of the preceding bytes, which reveals a truncated or mistyped token
const (
	tokenFamily = "muster"
	tokenPrefix = tokenFamily + "1."
	idBytes     = 6
	secretBytes = 32
	fixedBytes  = sha256.Size + idBytes + secretBytes

	// MaxToken is the maximum length of a token's text.
	MaxToken = 8 << 10
)

// Errors of ParseToken. They never quote the text, which may hold a secret.
var (
	ErrNotToken     = errors.New(`not an enrollment token, which starts with "` + tokenPrefix + `": create one with 'muster ctl token create'`)
	ErrDamagedToken = errors.New("the enrollment token is truncated or damaged: copy it again, as one line")
	ErrNewerToken   = errors.New("the enrollment token is from a newer release: upgrade Muster on this machine")
)

// A Token lets a machine find and verify a cluster, and enroll in it.
type Token struct {
	// Entrances holds those of Addresses that the user has added. They are not encoded.
	Entrances []string

	Pin       Digest // of the client CA's key
	ID        string // hexadecimal; not secret
	Secret    []byte
	Kind      Kind
	Name      string   // see Grant.Name
	Addresses []string // the members' client ports, as host:port
	// Purpose is the role that a link's token was created for, if any. It grants nothing; it lets a
	// link notice that its two tokens were swapped before it spends them.
	Purpose string
}

// NewToken returns a token with a random ID and secret.
func NewToken(pin Digest, kind Kind, name string, addresses []string) Token {
	random := make([]byte, idBytes+secretBytes)
	_, _ = rand.Read(random) // never fails
	return Token{Pin: pin, ID: hex.EncodeToString(random[:idBytes]), Secret: random[idBytes:], Kind: kind, Name: name, Addresses: addresses}
}

// Encode returns the token's text, which includes the secret.
func (t Token) Encode() string {
	b, _ := hex.DecodeString(string(t.Pin) + t.ID) // ParseToken rejects the result if this fails
	b = append(b, t.Secret...)
	kind := string(t.Kind)
	if t.Purpose != "" {
		kind += "/" + t.Purpose
	}
	b = append(b, strings.Join(append([]string{kind, t.Name}, t.Addresses...), " ")...)
	b = binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b))
	return tokenPrefix + base64.RawURLEncoding.EncodeToString(b)
}

// String describes the token without its secret.
func (t Token) String() string { return fmt.Sprintf("%s token %s", t.Kind, t.ID) }

// ParseToken parses a token's text. It ignores surrounding white space and line breaks.
func ParseToken(text string) (Token, error) {
	text = strings.TrimSpace(text)
	encoded, ok := strings.CutPrefix(text, tokenPrefix)
	if !ok || len(text) > MaxToken {
		return Token{}, prefixError(text)
	}
	b, err := base64.RawURLEncoding.Strict().DecodeString(encoded)
	if err != nil || len(b) < fixedBytes+crc32.Size {
		return Token{}, ErrDamagedToken
	}
	b, sum := b[:len(b)-crc32.Size], b[len(b)-crc32.Size:]
	fields := strings.Split(string(b[fixedBytes:]), " ")
	if crc32.ChecksumIEEE(b) != binary.BigEndian.Uint32(sum) || len(fields) < 3 {
		return Token{}, ErrDamagedToken
	}
	kind, purpose, _ := strings.Cut(fields[0], "/")
	t := Token{
		Pin:    Digest(hex.EncodeToString(b[:sha256.Size])),
		ID:     hex.EncodeToString(b[sha256.Size:][:idBytes]),
		Secret: bytes.Clone(b[sha256.Size+idBytes : fixedBytes]),
		Kind:   Kind(kind), Name: fields[1], Addresses: fields[2:], Purpose: purpose,
	}
	if !t.Kind.Valid() {
		return Token{}, ErrNewerToken
	}
	for _, address := range t.Addresses {
		if _, _, err := net.SplitHostPort(address); err != nil {
			return Token{}, ErrDamagedToken
		}
	}
	return t, nil
}

// prefixError returns the error for a text that does not have the form of this version's tokens.
func prefixError(text string) error {
	family, _, dotted := strings.Cut(text, ".")
	version, ours := strings.CutPrefix(family, tokenFamily)
	switch {
	case text != "" && strings.HasPrefix(tokenPrefix, text):
		return ErrDamagedToken
	case ours && dotted && version != "" && version != "1" && strings.Trim(version, "0123456789") == "":
		return ErrNewerToken
	}
	return ErrNotToken
}

// tokenText matches a token of any version, or enough of one to reach its secret.
var tokenText = lazyregexp.New(tokenFamily + `\d+\.[\w-]{50,}`)

// HideTokens replaces the tokens in a message, which may quote a misplaced argument.
func HideTokens(message string) string {
	return tokenText.ReplaceAllLiteralString(message, "[enrollment token]")
}
