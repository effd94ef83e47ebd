package authn

import (
	"crypto"
	"crypto/ed25519"
	"errors"
	"fmt"
	"math"
	"os"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/musterhq/muster/internal/files/textfile"
	"github.com/musterhq/muster/internal/identity/manualcert"
)

// signer issues and verifies signed tokens.
type signer struct {
	method jwt.SigningMethod
	ttl    time.Duration
	sign   any // nil if tokens are only verified
	verify any
	parser *jwt.Parser
	now    func() time.Time
}

// claims holds the JWT claims that etcd uses, and the certificate that the token is bound to, if any.
type claims struct {
	User        string               `json:"username"`
	Revision    uint64               `json:"revision"`
	Certificate *manualcert.Validity `json:"certificate_v1,omitempty"`
	jwt.RegisteredClaims
}

// errNoSigning is returned for a login if only a public key is configured.
var errNoSigning = errors.New("auth: token signing attempted with verify-only key")

func newSigner(o map[string]string, now func() time.Time) (*signer, error) {
	s := &signer{ttl: DefaultTTL, now: now}
	for name, value := range o {
		var err error
		switch name {
		case "sign-method":
			s.method = jwt.GetSigningMethod(value)
		case "ttl":
			if s.ttl, err = time.ParseDuration(value); err == nil && s.ttl <= 0 {
				err = errors.New("the duration must be positive")
			}
		case "pub-key", "priv-key":
		default:
			err = errors.New("no such option: use sign-method, pub-key, priv-key or ttl")
		}
		if err != nil {
			return nil, fmt.Errorf("%s=%s: %w", name, value, err)
		}
	}
	if s.method == nil || s.method.Alg() == "none" {
		return nil, fmt.Errorf("sign-method=%s is not supported: use RS256, ES256, EdDSA, HS256 or a variant such as RS512", o["sign-method"])
	}
	if err := s.readKeys(o["priv-key"], o["pub-key"]); err != nil {
		return nil, err
	}
	s.parser = jwt.NewParser(jwt.WithValidMethods([]string{s.method.Alg()}), jwt.WithTimeFunc(now))
	return s, nil
}

// readKeys reads the private key, the public key, or both. If both are given, they must match.
func (s *signer) readKeys(private, public string) error {
	var pem [2][]byte
	for i, file := range [...]string{private, public} {
		if file == "" {
			continue
		}
		var err error
		if pem[i], err = os.ReadFile(file); err != nil {
			return err
		}
	}
	if _, ok := s.method.(*jwt.SigningMethodHMAC); ok {
		if len(pem[0]) == 0 {
			return errors.New("priv-key is missing: set it to the file that contains the " + s.method.Alg() + " signing secret")
		}
		s.sign, s.verify = pem[0], pem[0]
		return nil
	}
	pem[0], pem[1] = textfile.PEM(pem[0]), textfile.PEM(pem[1])
	if private != "" {
		key, err := s.parsePrivate(pem[0])
		if err != nil {
			return fmt.Errorf("priv-key=%s: %w", private, err)
		}
		s.sign, s.verify = key, key.Public()
	}
	if public != "" {
		key, err := s.parsePublic(pem[1])
		if err != nil {
			return fmt.Errorf("pub-key=%s: %w", public, err)
		}
		if s.verify != nil && !key.Equal(s.verify) {
			return fmt.Errorf("pub-key=%s and priv-key=%s are not a key pair", public, private)
		}
		s.verify = key
	}
	if s.verify == nil {
		return errors.New("priv-key is missing: set it, or set only pub-key to accept tokens signed elsewhere")
	}
	return nil
}

func (s *signer) parsePrivate(pem []byte) (crypto.Signer, error) {
	switch s.method.(type) {
	case *jwt.SigningMethodECDSA:
		return jwt.ParseECPrivateKeyFromPEM(pem)
	case *jwt.SigningMethodEd25519:
		key, err := jwt.ParseEdPrivateKeyFromPEM(pem)
		if err != nil {
			return nil, err
		}
		return key.(ed25519.PrivateKey), nil
	}
	return jwt.ParseRSAPrivateKeyFromPEM(pem)
}

// publicKey is implemented by all public key types of the standard library.
type publicKey interface{ Equal(crypto.PublicKey) bool }

func (s *signer) parsePublic(pem []byte) (publicKey, error) {
	switch s.method.(type) {
	case *jwt.SigningMethodECDSA:
		return jwt.ParseECPublicKeyFromPEM(pem)
	case *jwt.SigningMethodEd25519:
		key, err := jwt.ParseEdPublicKeyFromPEM(pem)
		if err != nil {
			return nil, err
		}
		return key.(ed25519.PublicKey), nil
	}
	return jwt.ParseRSAPublicKeyFromPEM(pem)
}

func (s *signer) issue(user string, revision uint64, cert *manualcert.Validity) (string, error) {
	if s.sign == nil {
		return "", errNoSigning
	}
	expires := s.now().Add(s.ttl)
	if cert != nil && cert.NotAfter < expires.Unix() {
		expires = time.Unix(cert.NotAfter, 0)
	}
	return jwt.NewWithClaims(s.method, claims{
		User: user, Revision: revision, Certificate: cert,
		ExpiresAt: jwt.NewNumericDate(expires),
	}).SignedString(s.sign)
}

// parse verifies a token and returns its claims. ok is false if the token is invalid.
func (s *signer) parse(token string) (c claims, ok bool) {
	_, err := s.parser.ParseWithClaims(token, &c, func(*jwt.Token) (any, error) { return s.verify, nil })
	return c, err == nil && c.User != "" && c.Revision < math.MaxInt64
}
