package auth

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/identity/enroll"
)

// changeVersion is the format version of an encoded Change.
const changeVersion = 1

// A Change is one change to the enrollment tables. Exactly one field is set. A member proposes
// Redeem and Report on its own behalf. If the command has no user, the same holds for Add, SetTrust,
// AddLoginKey, Free, Forget and the Revoke of a member. The other changes need the root role.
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
	// AddLoginKey makes a key the newest of State.LoginKeys.
	AddLoginKey LoginKey            `json:"add_login_key,omitempty"`
	Group       *enroll.GroupChange `json:"group,omitempty"`
	// Free frees the name of an ephemeral host, and Forget drops the record of one that is freed.
	// Otherwise they change nothing.
	Free   *HostKey `json:"free,omitempty"`
	Forget *HostKey `json:"forget,omitempty"`
	// SetRole creates a role, or replaces its permissions. etcd's requests cannot do that in one step.
	SetRole   *enroll.Role          `json:"set_role,omitempty"`
	Reinstate *enroll.Reinstatement `json:"reinstate,omitempty"`
}

// A NewToken creates a token, which expires TTL after the time of its command. The fields Used, By,
// Created, Expires, Revoked and Serial of Grant are ignored.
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
	// Reset also revokes all identities and drops all tokens. Otherwise the holders of the old keys
	// could obtain certificates from the new CAs, because a renewal needs only a listed key.
	Reset bool `json:"reset,omitempty"`
}

// Encode returns the body of the command that applies c.
func (c *Change) Encode() []byte {
	b, _ := json.Marshal(c) // these types always encode
	return append([]byte{changeVersion}, b...)
}

// IsReport reports whether body is the result of Encode for a Report. It is cheaper than decoding.
func IsReport(body []byte) bool {
	return len(body) > 0 && body[0] == changeVersion && bytes.HasPrefix(body[1:], []byte(`{"report":{`))
}

// ErrUnknownFormat means that a newer release encoded a change or a checkpoint's records.
var ErrUnknownFormat = errors.New("unknown format of enrollment data")

// DecodeChange decodes the result of Encode. Its error is ErrUnknownFormat or an *enroll.Refusal.
func DecodeChange(body []byte) (*Change, error) {
	if len(body) > 0 && body[0] != changeVersion {
		return nil, fmt.Errorf("%w: version %d", ErrUnknownFormat, body[0])
	}
	c := new(Change)
	// The decoder's error is left out, because it may quote the body.
	if len(body) == 0 || decodeStrictly(body[1:], c) != nil || c.count() != 1 {
		return nil, refuse(enroll.Malformed, "the request does not hold exactly one valid change to the enrollment tables")
	}
	return c, nil
}

// count returns the number of fields that are set.
func (c *Change) count() (n int) {
	for _, set := range [...]bool{
		c.CreateToken != nil, c.RevokeToken != "", c.Redeem != nil, c.Add != nil, c.Revoke != "", c.Report != nil, c.SetTrust != nil, c.AddLoginKey != "",
		c.Group != nil, c.Free != nil, c.Forget != nil, c.SetRole != nil, c.Reinstate != nil,
	} {
		if set {
			n++
		}
	}
	return n
}

// needsRoot reports whether the user of the command must have the root role.
func (c *Change) needsRoot(user string) bool {
	if c.Redeem != nil || c.Report != nil {
		return false
	}
	revoked, _, _ := enroll.ParseUser(c.Revoke)
	return user != "" || c.Add == nil && c.SetTrust == nil && c.AddLoginKey == "" && c.Free == nil && c.Forget == nil && revoked != enroll.Member
}

// decodeStrictly decodes one JSON value, and rejects unknown fields and trailing data.
func decodeStrictly(b []byte, into any) error {
	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil {
		return err
	}
	if d.InputOffset() != int64(len(b)) {
		return errors.New("data follows the JSON value")
	}
	return nil
}

// ApplyChange returns the state after the encoded Change, without modifying s. It returns s itself
// if nothing changes. The arguments user and now are the user and the time of the command, and rev
// is the store's revision.
//
// The error is ErrUnknownFormat, an error of CheckAdmin, or an *enroll.Refusal.
func (s *State) ApplyChange(body []byte, user string, now, rev int64) (*State, error) {
	c, err := DecodeChange(body)
	if err != nil {
		return nil, err
	}
	if c.needsRoot(user) {
		if err := s.CheckAdmin(user); err != nil {
			return nil, err
		}
	}
	if !s.Enabled && (c.CreateToken != nil || c.Redeem != nil || c.Reinstate != nil) {
		return nil, refuse(enroll.Malformed, "enrollment tokens need authentication, which is disabled in this cluster: run 'muster ctl auth enable'")
	}
	now = max(now, 1) // in a record, the time 0 means "never"
	switch {
	case c.CreateToken != nil:
		return s.createToken(c.CreateToken, user, now)
	case c.RevokeToken != "":
		return s.revokeToken(c.RevokeToken, now)
	case c.Redeem != nil:
		return s.redeem(c.Redeem, now, rev)
	case c.Add != nil:
		return s.addIdentity(c.Add, now, rev)
	case c.Revoke != "":
		return s.revokeIdentity(c.Revoke, now, rev)
	case c.Report != nil:
		return s.report(c.Report)
	case c.AddLoginKey != "":
		return s.addLoginKey(c.AddLoginKey)
	case c.Group != nil:
		return s.withSameCredentials(s.changeGroup(c.Group, now))
	case c.SetRole != nil:
		return s.withSameCredentials(s.setRole(c.SetRole))
	case c.Reinstate != nil:
		return s.reinstate(c.Reinstate, now)
	case c.Free != nil:
		return s.free(c.Free, now), nil
	case c.Forget != nil:
		return s.forget(c.Forget), nil
	}
	return s.setTrust(c.SetTrust, now)
}

func (s *State) setTrust(c *TrustChange, now int64) (*State, error) {
	if err := checkTrust(&c.Trust); err != nil {
		return nil, err
	}
	old, generation := s.enrolled.trust, uint64(0)
	if old != nil {
		generation = old.Generation
	}
	switch {
	case bytes.Equal(trustFields(old), trustFields(&c.Trust)):
		return s, nil
	case c.Previous != generation:
		return nil, refuse(enroll.Unavailable, "the cluster's CAs are at generation %d, not %d: run 'muster ctl pki status', and try again", generation, c.Previous)
	case c.Trust.Generation < generation:
		return nil, refuse(enroll.Malformed, "the generation of the CAs cannot go back from %d to %d", generation, c.Trust.Generation)
	}
	n := s.amend()
	if c.Reset {
		n = s.withAllRevoked(now)
	}
	n.enrolled.trust = &c.Trust
	n.enrolled.sum += trustDigest(&c.Trust) - trustDigest(old)
	return n, nil
}
