// Package suspicion defines the keys that mark a lease as suspect, which are below
// /muster/v1/suspect/.
//
// A member writes an early mark when the agent that holds the lease goes silent. The state machine
// writes, or overwrites, the mark when the lease expires and is kept; see machine.Suspicion. Any
// value that is not an early mark means the latter.
package suspicion

import (
	"encoding/json"
	"time"
)

// version is the format version of the values that Encode returns.
const version = 1

// A Mark is the value of a key that marks a lease.
type Mark struct {
	// Early is set while the lease has not expired.
	Early bool `json:"early,omitempty"`
	// Overdue is set if the leader wrote the early mark because of a missed renewal. Only a renewal ends
	// such a mark, because the connection of a frozen agent looks healthy.
	Overdue bool `json:"overdue,omitempty"`
	// Heard is when the host of an early mark was last heard. Marks that release 0.5.0 stored lack
	// it.
	Heard time.Time `json:"heard,omitzero"`
	// Instances holds the keys of the lease's instances. Only the replica of another data centre has
	// this list, because its keys have no leases.
	Instances []string `json:"instances,omitempty"`
}

type stored struct {
	Version int `json:"v"`
	Mark
}

// Encode returns the stored form of m.
func (m Mark) Encode() []byte {
	value, _ := json.Marshal(stored{version, m}) // plain values always marshal
	return value
}

// Decode parses a stored value. The result is the zero Mark for the state machine's values, and for
// any that it cannot read.
func Decode(value []byte) Mark {
	var s stored
	if err := json.Unmarshal(value, &s); err != nil || s.Version != version {
		return Mark{}
	}
	return s.Mark
}
