package spec

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// Enrollment specifies the tables of enrolled identities, tokens, host groups, CAs and login keys.
// It reads changes in the format of the log. It leaves out the limits on the tables' sizes.
type Enrollment struct {
	identities map[string]*identity // by user name
	tokens     map[string]*token    // by ID
	groups     map[string]*rights   // by name
	trust      *trust
	numbers    int
	loginKeys  []string // every key that was added, newest first
}

// NewEnrollment returns the tables of a new cluster.
func NewEnrollment() *Enrollment {
	return &Enrollment{identities: map[string]*identity{}, tokens: map[string]*token{}, groups: map[string]*rights{}}
}

// Accounts describes the ordinary users and roles, and the leases, at the time of a change.
type Accounts struct {
	Enabled bool
	Users   map[string][]string // the roles of each user
	Roles   []string
	Leases  map[int64]int64 // see State.RunningLeases

	WithPassword []string                // the users who have one
	Permissions  map[string][]Permission // of each role
}

// An Outcome is the result of a change.
type Outcome struct {
	// Refusal is empty, the code of a refusal, or Denied.
	Refusal string
	// RaisesRevision is set if the change raises the auth revision.
	RaisesRevision bool
}

// Denied is the Refusal of a change whose user lacks the root role.
const Denied = "denied"

type rights struct {
	Group           string
	Roles, Services []string
	LocalRoles      []string   `json:"local_roles"`
	UnixUsers       []unixUser `json:"unix_users"`
	Ephemeral       int64
}

type identity struct {
	Kind, Name, Key, Token string
	rights
	Number                   int
	Enrolled, Revoked, Freed int64
	Demoted                  int64
	Reset                    bool // revoked by a reset of the CAs
	stored

	// barred holds the tokens that existed when the name was last revoked or replaced, and those up
	// to the last one that it redeemed.
	barred  []*token
	oldKeys []string
}

type stored struct {
	Generation uint64
	NotAfter   int64 `json:"not_after"`
}

type token struct {
	ID, Secret, Kind, Name, By string
	rights
	Addresses                 []string
	Uses, Used                int
	Created, Expires, Revoked int64
	Extended                  int64
	Suspended                 bool

	earlier []*token // the tokens that existed when this one was created
}

type trust struct {
	Generation                   uint64
	Phase                        string
	Current                      authority
	Other                        *authority
	Lineage, Replaced, Addresses []string
	AddressHistory               string `json:"address_history"`
	Lifetime, Exported           int64
}

type authority struct {
	Client, Peer string
	Exposed      []string
}

type redemption struct{ Token, Secret, Kind, Name, Key string }

type enrollmentChange struct {
	CreateToken *struct {
		Grant token
		TTL   int64
	} `json:"create_token"`
	RevokeToken string `json:"revoke_token"`
	Redeem      *redemption
	Add         *identity
	Revoke      string
	Report      *struct {
		User, Key string
		stored
	}
	SetTrust *struct {
		Previous uint64
		Trust    trust
		Reset    bool
	} `json:"set_trust"`
	AddLoginKey  string `json:"add_login_key"`
	Group        *groupChange
	Free, Forget *struct{ User, Key string }
	SetRole      *declaredRole `json:"set_role"`
	Reinstate    *struct {
		Token string
		TTL   int64
	}
}

// Apply applies the body of a command, which must hold exactly one change.
func (e *Enrollment) Apply(a Accounts, body []byte, user string, now int64) Outcome {
	var c enrollmentChange
	if err := json.Unmarshal(body[1:], &c); err != nil || body[0] != 1 {
		panic(fmt.Sprintf("spec: unreadable enrollment change %q", body))
	}
	byMember := user == "" && (c.Add != nil || c.SetTrust != nil || c.AddLoginKey != "" || c.Free != nil || c.Forget != nil || strings.HasPrefix(c.Revoke, "member:"))
	if a.Enabled && c.Redeem == nil && c.Report == nil && !byMember && !e.isRoot(a, user) {
		return Outcome{Refusal: Denied}
	}
	switch {
	case !a.Enabled && (c.CreateToken != nil || c.Redeem != nil || c.Reinstate != nil):
		return Outcome{Refusal: "malformed"}
	case c.CreateToken != nil:
		return Outcome{Refusal: e.createToken(a, c.CreateToken.Grant, c.CreateToken.TTL, user, now)}
	case c.RevokeToken != "":
		t := e.tokens[c.RevokeToken]
		if t == nil {
			return Outcome{Refusal: "token-unknown"}
		}
		t.Revoked = cmp.Or(t.Revoked, now)
		return Outcome{}
	case c.Redeem != nil:
		return e.redeem(a, c.Redeem, now)
	case c.Add != nil:
		return e.add(a, c.Add, now)
	case c.Revoke != "":
		return e.revoke(c.Revoke, now)
	case c.Report != nil:
		return Outcome{Refusal: e.report(c.Report.User, c.Report.Key, c.Report.stored)}
	case c.AddLoginKey != "":
		return Outcome{Refusal: e.addLoginKey(c.AddLoginKey)}
	case c.Group != nil:
		return e.changeGroup(a, c.Group, now)
	case c.SetRole != nil:
		return setRole(a, c.SetRole)
	case c.Reinstate != nil:
		return Outcome{Refusal: e.reinstate(c.Reinstate.Token, c.Reinstate.TTL, now)}
	case c.Free != nil:
		if e.Check(c.Free.User, c.Free.Key) == "" {
			e.identities[c.Free.User].freeIfGone(a.Leases, now)
		}
		return Outcome{}
	case c.Forget != nil:
		if e.Check(c.Forget.User, c.Forget.Key) == "" && e.identities[c.Forget.User].Freed != 0 {
			delete(e.identities, c.Forget.User)
		}
		return Outcome{}
	}
	old := e.trust
	refusal := e.setTrust(c.SetTrust.Previous, &c.SetTrust.Trust)
	if e.trust == old || !c.SetTrust.Reset {
		return Outcome{Refusal: refusal}
	}
	clear(e.tokens)
	for _, id := range e.identities {
		if id.Revoked == 0 {
			id.Revoked, id.Reset = now, true
		}
	}
	return Outcome{RaisesRevision: true}
}

func (e *Enrollment) addLoginKey(key string) (refusal string) {
	if b, _ := base64.RawURLEncoding.DecodeString(key); len(b) != 32 || base64.RawURLEncoding.EncodeToString(b) != key {
		return "malformed"
	}
	e.loginKeys = append([]string{key}, without(e.loginKeys, key)...)
	return ""
}

// LoginKeys returns the 64 login keys that were added last, newest first.
func (e *Enrollment) LoginKeys() []string { return e.loginKeys[:min(len(e.loginKeys), 64)] }

func (e *Enrollment) isRoot(a Accounts, user string) bool {
	if id := e.identities[user]; id != nil {
		return id.Revoked == 0 && slices.Contains(id.Roles, "root")
	}
	return slices.Contains(a.Users[user], "root")
}

// Has reports whether an identity has the user name, which an ordinary user then cannot have.
func (e *Enrollment) Has(user string) bool { return e.identities[user] != nil }

// Check returns "" if the key authenticates the user, and otherwise the code of the refusal.
func (e *Enrollment) Check(user, key string) string {
	switch id := e.identities[user]; {
	case id == nil:
		return "identity-unknown"
	case id.Key == key && id.Revoked == 0:
		return ""
	case id.Key == key, slices.Contains(id.oldKeys[max(0, len(id.oldKeys)-8):], key):
		return "identity-revoked"
	}
	return "identity-unknown"
}

// DeleteRole takes a role from all identities, tokens and groups. KeepsRole must be false.
func (e *Enrollment) DeleteRole(role string) {
	for _, id := range e.identities {
		id.Roles = without(id.Roles, role)
	}
	for _, t := range e.tokens {
		t.Roles = without(t.Roles, role)
	}
	for _, g := range e.groups {
		g.Roles, g.LocalRoles = without(g.Roles, role), without(g.LocalRoles, role)
	}
}

func without(list []string, unwanted string) (rest []string) {
	for _, s := range list {
		if s != unwanted {
			rest = append(rest, s)
		}
	}
	return rest
}

// Restore changes the tables as the restore of a backup does.
func (e *Enrollment) Restore() {
	maps.DeleteFunc(e.tokens, func(_ string, t *token) bool { return t.hasUses() })
}

func (t *token) hasUses() bool { return t.Revoked == 0 && t.Used < t.Uses }

// Compare returns an error unless the arguments hold the same tables as e. Their JSON encodings
// must be the sorted lists of identities, tokens and groups, and the trust.
func (e *Enrollment) Compare(identities, tokens, groups, cas any) error {
	type tables struct {
		Identities []*identity `json:",omitempty"`
		Tokens     []*token    `json:",omitempty"`
		Groups     []*rights   `json:",omitempty"`
		Trust      *trust
	}
	want := tables{sortedValues(e.identities), sortedValues(e.tokens), sortedValues(e.groups), e.trust}
	theirs, err := json.Marshal(map[string]any{"Identities": identities, "Tokens": tokens, "Groups": groups, "Trust": cas})
	if err != nil {
		return err
	}
	var got tables
	if err := json.Unmarshal(theirs, &got); err != nil {
		return err
	}
	gotText, _ := json.Marshal(got) // these types always encode
	wantText, _ := json.Marshal(want)
	if string(gotText) != string(wantText) {
		return fmt.Errorf("the enrollment tables are\n%s\nbut the specification has\n%s", gotText, wantText)
	}
	return nil
}

func sortedValues[V any](m map[string]V) (values []V) {
	for _, key := range slices.Sorted(maps.Keys(m)) {
		values = append(values, m[key])
	}
	return values
}

func (e *Enrollment) report(user, key string, s stored) (refusal string) {
	if refusal := e.Check(user, key); refusal != "" {
		return refusal
	}
	if e.trust != nil && s.Generation > e.trust.Generation {
		return "malformed"
	}
	e.identities[user].stored = s
	return ""
}

func (e *Enrollment) setTrust(previous uint64, t *trust) (refusal string) {
	switch generation := cmp.Or(e.trust, &trust{}).Generation; {
	case !t.isValid():
		return "malformed"
	case reflect.DeepEqual(t, e.trust):
		return ""
	case previous != generation:
		return "unavailable"
	case t.Generation < generation:
		return "malformed"
	}
	e.trust = t
	return ""
}

func (t *trust) isValid() bool {
	complete := func(a *authority) bool { return a != nil && a.Client != "" && a.Peer != "" }
	steady := t.Phase == "" && t.Other == nil
	rotating := (t.Phase == "trusting" || t.Phase == "issuing") && complete(t.Other)
	return (steady || rotating) && complete(&t.Current) && len(t.Lineage) > 0 && t.Generation > 0 && t.Lifetime > 0
}
