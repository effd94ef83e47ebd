// Package historyid defines the history ID, which identifies one unbroken sequence of a cluster's
// revisions.
//
// A restore, a recovery or a new bootstrap starts a new sequence, possibly with the same cluster ID
// and the same revision numbers. A revision is therefore meaningful only together with its history
// ID, and code that stores a revision also stores the [ID].
//
// # Protocol
//
// A client sends the gRPC metadata [Key] with the ID that it expects, or with [Query]. A member
// that receives the key returns its own ID in the response header of the same name. If the client
// expects a different ID, the member executes nothing and fails the call with FailedPrecondition;
// its own ID is then in the trailer. Calls without the key are unaffected.
//
// etcd returns no ID.
package historyid

import (
	"fmt"
	"strconv"
	"strings"
)

const (
	// Key is the name of the gRPC metadata that carries an ID.
	Key = "muster-history"
	// Query is a special value for the metadata named by Key. A client sends it to ask for the
	// member's history ID without stating which ID it expects.
	Query = "?"
)

// ID is a history ID. The zero ID means unknown.
type ID struct {
	// Lineage is chosen when a cluster is bootstrapped. Backups and restores preserve it.
	Lineage uint64
	// History is chosen at the bootstrap and again after each restore or recovery.
	History uint64
}

// Known reports whether id is set.
func (id ID) Known() bool { return id.History != 0 }

// Conflicts reports whether id and other are both known and differ.
func (id ID) Conflicts(other ID) bool { return id.Known() && other.Known() && id != other }

// String returns the form that [Parse] reads, or "" if id is unknown.
func (id ID) String() string {
	if !id.Known() {
		return ""
	}
	return fmt.Sprintf("%016x-%016x", id.Lineage, id.History)
}

// Parse returns the ID that s describes. The empty string is the zero ID.
func Parse(s string) (ID, error) {
	if s == "" {
		return ID{}, nil
	}
	first, second, _ := strings.Cut(s, "-")
	lineage, lineageErr := strconv.ParseUint(first, 16, 64)
	history, historyErr := strconv.ParseUint(second, 16, 64)
	if lineageErr != nil || historyErr != nil || history == 0 {
		return ID{}, fmt.Errorf("invalid history ID %.40q: want two hexadecimal numbers joined by a hyphen", s)
	}
	return ID{Lineage: lineage, History: history}, nil
}

// MarshalText implements [encoding.TextMarshaler].
func (id ID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// UnmarshalText implements [encoding.TextUnmarshaler].
func (id *ID) UnmarshalText(text []byte) (err error) {
	*id, err = Parse(string(text))
	return err
}
