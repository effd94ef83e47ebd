package enroll

// A Phase is a step of a CA rotation.
type Phase string

// The phases, in order. After Issuing, the old CAs are retired and the phase is Steady again.
const (
	Steady   Phase = ""         // only Trust.Current is trusted
	Trusting Phase = "trusting" // Trust.Other is the new authority, which issues nothing yet
	Issuing  Phase = "issuing"  // Trust.Other is the old authority, which is still trusted
)

// An Authority is a pair of CA certificates in DER form. The client CA signs the certificates of
// both ends of client connections. The peer CA signs those that members present to each other.
type Authority struct {
	Client []byte `json:"client"`
	Peer   []byte `json:"peer"`
	// Exposed lists, in order, the removed members that may still have the keys of these CAs.
	Exposed []string `json:"exposed,omitempty"`
}

// Trust is the public part of a cluster's CAs. The private keys are files on the members.
type Trust struct {
	// Generation starts at 1, and increases with each change other than to Exported.
	Generation uint64     `json:"generation"`
	Phase      Phase      `json:"phase,omitempty"`
	Current    Authority  `json:"current"` // issues certificates
	Other      *Authority `json:"other,omitempty"`
	// Lineage holds the first client CA, followed by each later one as signed by its predecessor,
	// up to Current. It lets a machine that was off during a rotation verify the new CA.
	Lineage [][]byte `json:"lineage"`
	// Replaced holds the pins of the client CAs that "muster pki reset" has replaced. They have not
	// signed the lineage, so a machine that trusts only them must enroll again.
	Replaced []Digest `json:"replaced,omitempty"`
	// Lifetime is how long a new certificate is valid, in nanoseconds.
	Lifetime int64 `json:"lifetime"`
	// Exported is when the keys of Current were last exported, or zero.
	Exported int64 `json:"exported,omitempty"`
	// Addresses holds the cluster's stable addresses, as host:port. They are in the members'
	// certificates, in new tokens and in profiles.
	Addresses []string `json:"addresses,omitempty"`
	// AddressHistory is the history ID of the cluster in which Addresses was set.
	AddressHistory string `json:"address_history,omitempty"`
}

// Trusted returns Current, followed by Other during a rotation.
func (t *Trust) Trusted() []Authority {
	if t.Other == nil {
		return []Authority{t.Current}
	}
	return []Authority{t.Current, *t.Other}
}
