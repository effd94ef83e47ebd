// Package consulstate defines the records of Consul's sessions and locks. Package keyspace says
// where they are stored.
//
// Agents create sessions, and acquire and release locks. The cluster's leader ends the sessions
// whose checks fail, frees the keys of ended sessions, and ends lock delays. Until the leader has
// freed a key, the key counts as held, even if its holder no longer exists.
//
// A transaction that acquires or releases a lock must be conditional on the revisions of the key,
// of its lock record and of the session. Other writes of the key leave the lock record alone.
//
// Values are JSON objects whose field "v" is the format version. Readers ignore unknown fields and
// reject other versions.
package consulstate

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"
)

// MaxLockDelay is the longest lock delay that takes effect.
const MaxLockDelay = time.Minute

// A Session is the record of a session. The session exists while its record does, unless Ending is
// set. If the session has a TTL, the record is attached to a lease of twice that time.
type Session struct {
	Name string `json:"name,omitempty"`
	// Node is the node's name in Consul's API, and Host is its name in the registry.
	Node string `json:"node,omitempty"`
	Host string `json:"host,omitempty"`
	// External is set if the node has no agent. The session ends when such a node is removed.
	External bool `json:"external,omitempty"`
	// TTL is the text that the client sent.
	TTL       string        `json:"ttl,omitempty"`
	LockDelay time.Duration `json:"delay,omitempty"`
	// Delete is set if the keys that the session holds are deleted when it ends.
	Delete bool `json:"delete,omitempty"`
	// The session ends when one of these checks of its node is critical or is removed. They are
	// kept apart, and nil is distinct from empty, so that they read back as they were given.
	Checks        []string       `json:"checks,omitzero"`
	NodeChecks    []string       `json:"node_checks,omitzero"`
	ServiceChecks []ServiceCheck `json:"service_checks,omitzero"`
	// Ending is set once the session has ended. The leader frees its keys and deletes the record.
	Ending bool `json:"ending,omitempty"`
}

// CheckIDs returns the IDs of all checks that the session is bound to.
func (s *Session) CheckIDs() []string {
	ids := slices.Concat(s.Checks, s.NodeChecks)
	for _, c := range s.ServiceChecks {
		ids = append(ids, c.ID)
	}
	return ids
}

// A ServiceCheck names the check of a service.
type ServiceCheck struct {
	ID        string `json:"id"`
	Namespace string `json:"ns,omitempty"`
}

// A Lock is the lock record of a key. The zero Lock describes a key that was never locked.
type Lock struct {
	// Session is the holder's ID, or empty. Delete and Delay are copied from the holder, whose
	// record is gone when it has expired.
	Session string        `json:"session,omitempty"`
	Delete  bool          `json:"delete,omitempty"`
	Delay   time.Duration `json:"delay,omitempty"`
	// Index is Consul's LockIndex: the number of times that the key was acquired.
	Index uint64 `json:"index,omitempty"`
	// Create is the create revision of the key that Session and Index apply to. A transaction that
	// creates the key stores 0, which DecodeLock replaces with the revision of that transaction.
	Create int64 `json:"create,omitempty"`
	// Delayed is set while nobody may acquire the key, because its holder ended less than Delay
	// ago. It applies even if the key is deleted or created again.
	Delayed bool `json:"delayed,omitempty"`
}

// UnknownHolder is the session that a listing shows for a key whose lock record cannot be decoded.
// Any writer of a key can write its record, so a bad record must not fail the whole listing.
const UnknownHolder = "00000000-0000-0000-0000-000000000000"

// For returns the part of l that applies to a key with the create revision create, which is 0 if
// the key does not exist.
func (l Lock) For(create int64) Lock {
	switch {
	case create != 0 && l.Create == create:
		return l
	case l.Delayed:
		return Lock{Create: create, Delay: l.Delay, Delayed: true}
	}
	return Lock{Create: create}
}

// Acquire returns the record after the session s, whose ID is id, has acquired the key. It reports
// false if another session holds the key or if the key is delayed. l must be a result of For.
func (l Lock) Acquire(id string, s Session) (Lock, bool) {
	switch {
	case l.Delayed, l.Session != "" && l.Session != id:
		return l, false
	case l.Session == id:
		return l, true
	}
	return Lock{Session: id, Delete: s.Delete, Delay: min(s.LockDelay, MaxLockDelay), Index: l.Index + 1, Create: l.Create}, true
}

// Release returns the record after the session id has released the key. It reports false if that
// session is not the holder. l must be a result of For.
func (l Lock) Release(id string) (Lock, bool) {
	if id == "" || l.Session != id {
		return l, false
	}
	return Lock{Index: l.Index, Create: l.Create}, true
}

const formatVersion = 1

// MaxSize is the size in bytes of the largest valid session record.
const MaxSize = 16 << 10

// maxLockSize is the limit for lock records. It is small because prefix quotas do not count them.
const maxLockSize = 512

// The limits on one user's sessions. Agents refuse sessions beyond MaxUserSessions, and the leader
// deletes records beyond MaxUserBytes, which counts keys and values.
const (
	MaxUserSessions = 20_000
	MaxUserBytes    = 8 << 20
)

// ErrNewerFormat reports a record that a later release wrote. Any other record that cannot be
// decoded is malformed, and the leader deletes it.
var ErrNewerFormat = errors.New("a later release wrote the record: upgrade this program")

// Encode returns the stored form of r.
func Encode[R Session | Lock](r R) []byte {
	fields, _ := json.Marshal(r) // these types always encode
	if len(fields) <= len("{}") {
		return fmt.Appendf(nil, `{"v":%d}`, formatVersion)
	}
	return fmt.Appendf(nil, `{"v":%d,%s`, formatVersion, fields[1:])
}

// DecodeSession parses a session's record.
func DecodeSession(value []byte) (Session, error) { return decode[Session]("session", value, MaxSize) }

// DecodeLock parses a lock record whose modification revision is rev. A key whose record cannot be
// parsed must not be treated as free.
func DecodeLock(value []byte, rev int64) (Lock, error) {
	l, err := decode[Lock]("lock", value, maxLockSize)
	if l.Create == 0 {
		l.Create = rev
	}
	return l, err
}

func decode[R any](kind string, value []byte, limit int) (R, error) {
	var r, zero R
	var head struct {
		Version int `json:"v"`
	}
	if len(value) > limit {
		return zero, fmt.Errorf("malformed %s record: it is larger than %d bytes", kind, limit)
	}
	if err := json.Unmarshal(value, &head); err != nil {
		return zero, fmt.Errorf("malformed %s record: %w", kind, err)
	}
	if head.Version > formatVersion {
		return zero, fmt.Errorf("%s record has format version %d: %w", kind, head.Version, ErrNewerFormat)
	}
	if head.Version != formatVersion {
		return zero, fmt.Errorf("malformed %s record: it has no format version", kind)
	}
	if err := json.Unmarshal(value, &r); err != nil {
		return zero, fmt.Errorf("malformed %s record: %w", kind, err)
	}
	return r, nil
}
