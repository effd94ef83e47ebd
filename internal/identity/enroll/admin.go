package enroll

import "time"

// The types below are the JSON messages of the gRPC service musterpb.Enrollment.

// Empty is a message without fields.
type Empty struct{}

// A TokenRequest describes a token to create.
type TokenRequest struct {
	Kind Kind   `json:"kind"`
	Name string `json:"name,omitempty"`
	Rights
	Uses int           `json:"uses"`
	TTL  time.Duration `json:"ttl"`
}

// A TokenResponse holds a new token, whose secret the cluster does not keep.
type TokenResponse struct {
	Token string `json:"token"`
	Grant Grant  `json:"grant"`
	// Withheld lists the stable addresses that the token lacks, because they predate a restore.
	Withheld []string `json:"withheld,omitempty"`
}

// An IdentityQuery selects the identities whose user names start with Prefix and sort after After.
type IdentityQuery struct {
	Prefix string `json:"prefix,omitempty"`
	After  string `json:"after,omitempty"`
}

// An IdentityPage holds identities in the order of their user names.
type IdentityPage struct {
	Identities []Identity `json:"identities"`
	More       bool       `json:"more,omitempty"`
}

// A RevokeResponse describes a revoked identity.
type RevokeResponse struct {
	Identity Identity `json:"identity"`
	// Token is set if the identity's token can still enroll other names.
	Token *Grant `json:"token,omitempty"`
}

// A GroupChange changes a host group. It takes effect entirely or not at all, and is also part of a
// replicated command.
type GroupChange struct {
	Name   string `json:"name"`
	Create bool   `json:"create,omitempty"`
	Delete bool   `json:"delete,omitempty"`
	// Replace lets Create replace the rights of an existing group.
	Replace bool `json:"replace,omitempty"`
	// Grant and Withdraw hold the roles, services and local roles to add and to remove, and those of
	// Unix users. A Unix user without lists in Withdraw loses everything.
	Grant    Rights `json:"grant,omitzero"`
	Withdraw Rights `json:"withdraw,omitzero"`
	// Hosts lists the nodes that join the group. If Token is set, the token with that ID joins it
	// too, together with those of its hosts that are in no other group.
	Hosts []string `json:"hosts,omitempty"`
	Token string   `json:"token,omitempty"`
}

// A GroupInfo describes a host group.
type GroupInfo struct {
	Rights
	Hosts int `json:"hosts"` // the number of its active identities
}

// An AdvanceRequest asks for the next phase of a rotation. It changes nothing unless the trust is
// still at Generation, so that it is safe to repeat.
type AdvanceRequest struct {
	Generation uint64 `json:"generation"`
	// SkipLagging advances although agents, links or clients lag. Members are never skipped.
	SkipLagging bool `json:"skip_lagging,omitempty"`
}

// An AdoptRequest enables enrollment on a cluster whose certificates were issued manually.
type AdoptRequest struct {
	Authority Authority `json:"authority"`
	Keys      [][]byte  `json:"keys"` // in PKCS #8 form
}

// Status describes the CAs and the progress of a rotation.
type Status struct {
	Trust Trust `json:"trust"`
	// Lagging lists the first of the machines that hold up the next phase, members first.
	Lagging      []Laggard `json:"lagging,omitempty"`
	LaggingTotal int       `json:"lagging_total,omitempty"`
	// Exposed lists the removed members that were given the keys of a trusted CA.
	Exposed []string `json:"exposed,omitempty"`
}

// A Laggard is a machine that is not ready for the next phase of a rotation.
type Laggard struct {
	User   string `json:"user"` // for a manually issued certificate, its common name
	Reason string `json:"reason"`
	Member bool   `json:"member,omitempty"`
}

// A Keyring is a cluster's trust together with the private keys of its CAs, in PKCS #8 form.
type Keyring struct {
	Trust Trust    `json:"trust"`
	Keys  [][]byte `json:"keys"`
	// ClientCertAuth is set in an export whose member requires client certificates.
	ClientCertAuth bool `json:"client_cert_auth,omitempty"`
}
