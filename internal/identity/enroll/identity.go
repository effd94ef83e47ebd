package enroll

import (
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"slices"
	"strings"
	"time"
)

// A Kind says what an identity is for.
type Kind string

// The kinds of identities.
const (
	// Member is a member of the cluster. It holds the CA keys, and has no permission on any key.
	Member Kind = "member"
	// Agent is a host. It may read the registry, and write its own record and instances.
	Agent Kind = "agent"
	// Link is one side of a `muster link`. It has the permissions of its roles.
	Link Kind = "link"
	// Client is an application or an operator. It has the permissions of its roles.
	Client Kind = "client"
)

// Valid reports whether k is a known kind.
func (k Kind) Valid() bool { return k == Member || k == Agent || k == Link || k == Client }

// User returns the user name of an identity, such as "agent:web-1". It is also the common name of
// the identity's certificate.
func User(k Kind, name string) string { return string(k) + ":" + name }

// ParseUser splits the result of User. It returns false for any other string.
func ParseUser(user string) (k Kind, name string, ok bool) {
	kind, name, _ := strings.Cut(user, ":")
	return Kind(kind), name, Kind(kind).Valid() && name != ""
}

// A Digest is a SHA-256 hash in hexadecimal.
type Digest string

// Sum returns the digest of b.
func Sum(b []byte) Digest {
	sum := sha256.Sum256(b)
	return Digest(hex.EncodeToString(sum[:]))
}

// KeyOf returns the digest of a certificate's public key. The digest of a CA's key is its pin.
func KeyOf(c *x509.Certificate) Digest { return Sum(c.RawSubjectPublicKeyInfo) }

// unit is the organizational unit that distinguishes an identity's certificate from a manually
// issued one, whose common name is an ordinary user.
const unit = "muster enrolled"

// Subject returns the subject of an identity's certificate.
func Subject(k Kind, name string) pkix.Name {
	return pkix.Name{CommonName: User(k, name), OrganizationalUnit: []string{unit}}
}

// IsEnrolled reports whether c was issued to an identity.
func IsEnrolled(c *x509.Certificate) bool { return slices.Contains(c.Subject.OrganizationalUnit, unit) }

// An Identity is an enrolled member, agent, link or client.
type Identity struct {
	Kind Kind   `json:"kind"`
	Name string `json:"name"` // for an agent, its node name
	Key  Digest `json:"key"`
	// Number is unique among the cluster's identities, and is never reused for another name.
	Number uint32 `json:"number"`
	Rights
	Token    string `json:"token,omitempty"` // ID of the token that it enrolled with
	Enrolled int64  `json:"enrolled"`
	Revoked  int64  `json:"revoked,omitempty"` // zero unless it was revoked
	// Demoted is when the root role was last withdrawn from it.
	Demoted int64 `json:"demoted,omitempty"`
	// Freed is when an ephemeral host left or was given up as lost. Until it returns, any token may
	// take its name.
	Freed int64 `json:"freed,omitempty"`
	// Generation is the Trust.Generation that the identity last reported as stored, and NotAfter is
	// when its stored certificate expires.
	Generation uint64 `json:"generation,omitempty"`
	NotAfter   int64  `json:"not_after,omitempty"`
	// Fence is the Serial of the newest token when the identity was last revoked or replaced. Tokens
	// up to that one cannot take the name, because the previous holder may have them. If a token
	// was redeemed since, Fence is at least that token's Serial.
	Fence uint64 `json:"fence,omitempty"`
	// Reset is set if a reset of the CAs revoked the identity. Any new token may then take the name.
	Reset bool `json:"reset,omitempty"`
	// Cutoff is the store's revision when an agent was last revoked or replaced. The instances of its
	// node that were written up to then must not outlast that.
	Cutoff int64 `json:"cutoff,omitempty"`
	// Former holds the most recent keys that lost this name to another key, oldest first. It omits
	// the key of an ephemeral host whose name was free, because that host may enroll again.
	Former []Digest `json:"former,omitempty"`
}

// User returns the identity's user name.
func (i *Identity) User() string { return User(i.Kind, i.Name) }

// IsActive reports whether the identity is neither revoked nor freed.
func (i *Identity) IsActive() bool { return i.Revoked == 0 && i.Freed == 0 }

// Rights are what a token grants to the identities that enroll with it.
//
// A host group is a Rights whose field Group is its name. The stored record of a token or identity
// in a group has no lists of its own. In the members' responses, it has those of the group.
type Rights struct {
	Group string   `json:"group,omitempty"`
	Roles []string `json:"roles,omitempty"` // sorted
	// Services lists the services that an agent may register, sorted, as NAMESPACE/SERVICE.
	// "shop/*" allows a whole namespace, and "*/*" allows all services.
	Services []string `json:"services,omitempty"`
	// LocalRoles lists the roles of the host's programs that present no credentials, sorted. Only a
	// group has them.
	LocalRoles []string `json:"local_roles,omitempty"`
	// UnixUsers lists the grants for the agents' sockets, sorted by name. Only a group has them. When
	// a group is replaced, nil keeps its grants, and an empty list removes them.
	UnixUsers []UnixUser `json:"unix_users,omitzero"`
	// Ephemeral, if positive, frees a host's name when it leaves, or this long after it is lost.
	Ephemeral time.Duration `json:"ephemeral,omitempty"`
}

// A Grant is the cluster's record of a token.
type Grant struct {
	ID     string `json:"id"`
	Secret Digest `json:"secret,omitempty"` // omitted from lists
	Kind   Kind   `json:"kind"`
	// Name, if set, is the only name that the token enrolls. Only such a token may replace an
	// identity that has this name.
	Name string `json:"name,omitempty"`
	Rights
	Uses    int    `json:"uses"`
	Used    int    `json:"used,omitempty"`
	By      string `json:"by,omitempty"`
	Created int64  `json:"created"`
	Expires int64  `json:"expires"`
	Revoked int64  `json:"revoked,omitempty"`
	// Serial numbers the cluster's tokens in the order of their creation, which clocks cannot tell.
	Serial uint64 `json:"serial,omitempty"`
	// Addresses are those in the token. Tokens stored before feature level 4 have none.
	Addresses []string `json:"addresses,omitempty"`
	// A restore suspends a shared token until it is reinstated. Extended is when
	// that last gave the token a new lifetime.
	Suspended bool  `json:"suspended,omitempty"`
	Extended  int64 `json:"extended,omitempty"`
}

// IsUsable reports whether the token can enroll another machine at the time now.
func (g *Grant) IsUsable(now int64) bool {
	return g.Revoked == 0 && !g.Suspended && g.Used < g.Uses && now < g.Expires
}
