package auth

import (
	"encoding/json"
	"time"

	"github.com/musterhq/muster/internal/enroll"
)

// changeVersion is the format version of an encoded Change.
const changeVersion = 1

// A Change is one change to the enrollment tables. Exactly one field is set. A member proposes
// Redeem, Add and Report on its own behalf, and also SetTrust if the command has no user. The other
// changes need the root role.
type Change struct {
	CreateToken *NewToken   `json:"create_token,omitempty"`
	RevokeToken string      `json:"revoke_token,omitempty"` // the token's ID
	Redeem      *Redemption `json:"redeem,omitempty"`
	// Add lists an identity without a token, and replaces one of the same name. Only its Kind, Name,
	// Key and Rights are used. Repeating it changes nothing.
	Add      *enroll.Identity `json:"add,omitempty"`
	Revoke   string           `json:"revoke,omitempty"` // the identity's user name
	Report   *Report          `json:"report,omitempty"`
	SetTrust *TrustChange     `json:"set_trust,omitempty"`
}

// A NewToken creates a token, which expires TTL after the time of its command. The fields Used, By,
// Created, Expires and Revoked of Grant are ignored.
type NewToken struct {
	Grant enroll.Grant  `json:"grant"`
	TTL   time.Duration `json:"ttl"`
}

// A Redemption trades a token for an identity. Repeating it with the same key changes nothing and
// succeeds, even if the token has since been spent or has expired.
type Redemption struct {
	Token  string        `json:"token"`
	Secret enroll.Digest `json:"secret"`
	Kind   enroll.Kind   `json:"kind"`
	Name   string        `json:"name"`
	Key    enroll.Digest `json:"key"`
}

// A Report records what an identity has stored.
type Report struct {
	User string        `json:"user"`
	Key  enroll.Digest `json:"key"`
	enroll.Stored
}

// A TrustChange replaces the trust if its generation is still Previous, which is 0 for none. The
// new generation must not be lower.
type TrustChange struct {
	Previous uint64       `json:"previous"`
	Trust    enroll.Trust `json:"trust"`
}

// Encode returns the body of the command that applies c.
func (c *Change) Encode() []byte {
	b, _ := json.Marshal(c) // these types always encode
	return append([]byte{changeVersion}, b...)
}
