package keyspace

import (
	"crypto/rand"
	"crypto/sha256"
	"fmt"

	"github.com/musterhq/muster/internal/base/interval"
)

// sessionOwner returns the first two groups of the IDs of a user's sessions.
func sessionOwner(user string) string {
	sum := sha256.Sum256([]byte(user))
	return fmt.Sprintf("%x-%x-", sum[:4], sum[4:6])
}

// SessionsOf returns the prefix of the keys of a user's sessions.
func SessionsOf(user string) string { return ConsulSessions + sessionOwner(user) }

// SessionOwnerPrefix returns the result of SessionsOf for the user who owns the session with the
// given key.
func SessionOwnerPrefix(key string) string {
	return key[:min(len(key), len(ConsulSessions)+len("xxxxxxxx-xxxx-"))]
}

// NewSessionID returns a random ID, in the form of a UUID, for a session that belongs to user. The
// user is empty if authentication is disabled.
func NewSessionID(user string) string {
	var b [10]byte
	rand.Read(b[:])
	return fmt.Sprintf("%s%x-%x-%x", sessionOwner(user), b[:2], b[2:4], b[4:])
}

// visible holds the keys that Consul's API exposes, which are those that do not begin with a slash.
// In byte order, '0' follows '/'.
var visible = []interval.Range{interval.Span(nil, []byte("/")), interval.From([]byte("0"))}

// Implied returns the ranges that a user may read and write because of the ranges that the user's
// roles grant, so that lock records and sessions need no grant of their own.
//
// A user has the same permissions on the lock record of a key as on the key, and may read and write
// the sessions whose IDs begin with a hash of the user's name. One user therefore cannot end
// another's session, and any reader of a key can see that it is locked. A user who may write none of
// Consul's keys has no use for sessions, and gets none.
//
// The argument flags treats the keys' flags like their lock records. It is set from feature level 4.
func Implied(user string, read, write interval.Set, flags bool) (reads, writes []interval.Range) {
	reads, writes = recordsOf(ConsulLocks, read), recordsOf(ConsulLocks, write)
	if flags {
		reads, writes = append(reads, recordsOf(ConsulFlags, read)...), append(writes, recordsOf(ConsulFlags, write)...)
	}
	if len(writes) > 0 {
		own := interval.Prefix([]byte(SessionsOf(user)))
		reads, writes = append(reads, own), append(writes, own)
	}
	return reads, writes
}

// recordsOf returns the ranges under prefix that hold the records of the given keys.
func recordsOf(prefix string, keys interval.Set) (records []interval.Range) {
	last, _ := interval.Prefix([]byte(prefix)).End()
	for _, r := range visible {
		for _, part := range keys.Within(r) {
			end := last
			if e, bounded := part.End(); bounded {
				end = prefix + e
			}
			records = append(records, interval.Span([]byte(prefix+part.Begin()), []byte(end)))
		}
	}
	return records
}
