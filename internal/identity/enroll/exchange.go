package enroll

// Protocol is the ALPN name of the exchange.
const Protocol = "muster-enroll/1"

// The size limits of the exchange's messages, in bytes.
const (
	MaxRequest  = 4 << 10
	MaxResponse = 1 << 20
)

// GenerationKey is the key of the gRPC trailer in which a member reports Trust.Generation, in
// decimal, on every AuthStatus call. It tells a connected client when to renew for a rotation.
const GenerationKey = "muster-trust-generation"

// A Request enrolls the key of its connection, or renews that key's certificate if Token is empty.
type Request struct {
	Kind Kind   `json:"kind"`
	Name string `json:"name"`
	// Token and Secret are the token's ID and secret.
	Token  string `json:"token,omitempty"`
	Secret []byte `json:"secret,omitempty"`
	// Generation is the Trust.Generation that a renewing machine has. A member with a lower one
	// either lags or was restored. It asks the quorum before it answers, and sets Confirmed.
	Generation uint64 `json:"generation,omitempty"`
	// Stored, if set, reports what the machine has written to its disk. The member records the
	// report instead of issuing a certificate.
	Stored *Stored `json:"stored,omitempty"`
}

// Stored describes the certificate and the CAs on a machine's disk.
type Stored struct {
	Generation uint64 `json:"generation"`
	NotAfter   int64  `json:"not_after"`
}

// A Response answers a Request. It is empty for a report that was recorded.
type Response struct {
	Refusal     *Refusal `json:"refusal,omitempty"` // if set, all other fields but Cluster are empty
	Name        string   `json:"name,omitempty"`
	Certificate []byte   `json:"certificate,omitempty"` // DER
	CAs         [][]byte `json:"cas,omitempty"`         // the trusted client CAs, in DER form
	Generation  uint64   `json:"generation,omitempty"`
	Endpoints   []string `json:"endpoints,omitempty"` // the members' client URLs
	Addresses   []string `json:"addresses,omitempty"` // see Trust.Addresses
	Rights      Rights   `json:"rights,omitzero"`
	// Cluster is the ID of the member's cluster, which a restore or a recovery changes.
	Cluster uint64 `json:"cluster,omitempty,string"`
	// Confirmed means that Generation was current after a linearizable read. A machine goes back to
	// a lower generation only if it is set.
	Confirmed bool `json:"confirmed,omitempty"`
	// Member is sent only to a member that enrolls with a token.
	Member *MemberResponse `json:"member,omitempty"`
}

// A MemberResponse holds what a new member needs to issue its own certificates and to join.
type MemberResponse struct {
	Trust    Trust    `json:"trust"`
	Keys     [][]byte `json:"keys"` // the private keys of the trusted CAs, in PKCS #8 form
	PeerURLs []string `json:"peer_urls"`
	// ClientCertAuth is set if the requirement of client certificates came with the CA keys.
	ClientCertAuth bool `json:"client_cert_auth,omitempty"`
}

// A Refusal is the reason why a request failed. Its message includes the remedy.
type Refusal struct {
	Code    Code   `json:"code"`
	Message string `json:"message"`
}

func (r *Refusal) Error() string { return r.Message }

// Final reports whether the request changed nothing, and repeating it cannot help.
func (r *Refusal) Final() bool { return r.Code != Unavailable }

// A Code classifies a Refusal.
type Code string

// The codes.
const (
	Malformed       Code = "malformed"
	ForeignCluster  Code = "foreign-cluster" // set by the client if the member fails verification
	TokenUnknown    Code = "token-unknown"   // also for a wrong secret
	TokenExpired    Code = "token-expired"
	TokenSpent      Code = "token-spent"
	TokenRevoked    Code = "token-revoked"
	TokenMismatch   Code = "token-mismatch" // the token is for another kind or name
	NameTaken       Code = "name-taken"
	IdentityUnknown Code = "identity-unknown"
	IdentityRevoked Code = "identity-revoked" // also for a key that was replaced
	LimitReached    Code = "limit-reached"
	Unavailable     Code = "unavailable" // the outcome may be unknown; repeat the request
)
