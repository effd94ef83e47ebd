// Package consulkeys defines where the state of Consul's sessions and locks is stored, and who may
// access it:
//
//	/muster/consul/flags/KEY      the flags of KEY
//	/muster/consul/locks/KEY      the holder, lock index and lock delay of KEY
//	/muster/consul/sessions/ID    a session
//
// Lock records and sessions need no grant of their own. A user has the same permissions on the lock
// record of a key as on the key, and may read and write the sessions whose IDs begin with a hash of
// the user's name. One user therefore cannot end another's session, and any reader of a key can see
// that it is locked.
//
// Members apply these rules to the replicated log from feature level 3 on. From level 4 on, flags
// are treated like lock records. Changing a rule changes the result of old log entries, and
// therefore needs a new feature level.
package consulkeys

import (
	"crypto/rand"
	"crypto/sha256"
	"fmt"
)

// The prefixes of the records.
const (
	Flags    = "/muster/consul/flags/"
	Locks    = "/muster/consul/locks/"
	Sessions = "/muster/consul/sessions/"
)

// owner returns the first two groups of the IDs of a user's sessions.
func owner(user string) string {
	sum := sha256.Sum256([]byte(user))
	return fmt.Sprintf("%x-%x-", sum[:4], sum[4:6])
}

// SessionsOf returns the prefix of the keys of a user's sessions.
func SessionsOf(user string) string { return Sessions + owner(user) }

// OwnerPrefix returns the result of SessionsOf for the user who owns the session with the given key.
func OwnerPrefix(key string) string {
	return key[:min(len(key), len(Sessions)+len("xxxxxxxx-xxxx-"))]
}

// NewSessionID returns a random ID, in the form of a UUID, for a session that belongs to user. The
// user is empty if authentication is disabled.
func NewSessionID(user string) string {
	var b [10]byte
	rand.Read(b[:])
	return fmt.Sprintf("%s%x-%x-%x", owner(user), b[:2], b[2:4], b[4:])
}
