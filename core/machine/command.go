package machine

import (
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"math"
)

// Kind identifies the type of a command. Its values are part of the log format.
type Kind uint8

// The command kinds. The kinds table in level.go lists the feature level of each. A member stops
// when it encounters an unknown kind.
const (
	Put              Kind = 1  // body: etcdserverpb.PutRequest
	DeleteRange      Kind = 2  // body: etcdserverpb.DeleteRangeRequest
	Txn              Kind = 3  // body: etcdserverpb.TxnRequest
	Compact          Kind = 4  // body: etcdserverpb.CompactionRequest
	LeaseGrant       Kind = 5  // body: etcdserverpb.LeaseGrantRequest with an id
	LeaseRevoke      Kind = 6  // body: etcdserverpb.LeaseRevokeRequest
	LeaseExpire      Kind = 7  // body: EncodeLeaseExpire
	LeaseCheckpoint  Kind = 8  // body: etcdserverpb.LeaseCheckpointRequest
	ClusterVersion   Kind = 9  // body: membershippb.ClusterVersionSetRequest
	MemberAttributes Kind = 10 // body: membershippb.ClusterMemberAttrSetRequest
	HashCheck        Kind = 11 // body: EncodeHashCheck
	Alarm            Kind = 12 // body: etcdserverpb.AlarmRequest
	SetSettings      Kind = 13 // body: Settings.Encode
	ConfChange       Kind = 14 // body: membership.Change; only in a configuration change
	HashVerdict      Kind = 15 // body: Verdict.Encode
	Noop             Kind = 16 // no body; its only purpose is to get a log entry committed
	RaiseLevel       Kind = 17 // body: EncodeRaiseLevel
	AuthChange       Kind = 18 // body: etcdserverpb.InternalRaftRequest with one auth change
	Authenticate     Kind = 19 // body: digest of the user's new token
	LeaseSuspect     Kind = 20 // body: Suspicion.Encode
	BeginHistory     Kind = 21 // body: EncodeBeginHistory
	SetQuota         Kind = 22 // body: PrefixQuota.Encode
	RemoveQuota      Kind = 23 // body: PrefixQuota.Encode; only the prefix is used
	Enrollment       Kind = 24 // body: auth.Change.Encode
	Append           Kind = 25 // body: musterpb.AppendRequest
)

// A Command is one request to change the state, as stored in the log. Its encoding is
// little-endian:
//
//	offset  size  field
//	0       1     format version, 1
//	1       1     kind
//	2       8     proposal ID, which matches the result to the waiting request
//	10      8     member that received the request
//	18      8     leader's wall clock, in Unix nanoseconds
//	26      8     auth revision at which the user was authenticated
//	34      2     length of the user name
//	36            user name, then the body
type Command struct {
	Kind         Kind
	ID, Member   uint64
	User         string
	AuthRevision uint64
	Time         int64
	Body         []byte
}

const (
	commandVersion = 1
	entryVersion   = 1

	timeOffset   = 18
	userOffset   = 34
	commandFixed = 36
)

// Errors from decoding commands. Both are fatal, because a member that continued would diverge from
// the others.
var (
	// ErrUnknownCommand means that this release does not know a command or its format.
	ErrUnknownCommand = errors.New("unknown command; this member needs a newer release")
	// ErrBadEntry means that an entry isn't a sequence of commands.
	ErrBadEntry = errors.New("unreadable log entry")
)

// AppendTo appends the encoded command to b. It panics if the user name is longer than 65,535
// bytes. The caller must already have authenticated that user.
func (c *Command) AppendTo(b []byte) []byte {
	if len(c.User) > math.MaxUint16 {
		panic(fmt.Sprintf("machine: user name is too long (%d bytes)", len(c.User)))
	}
	b = append(b, commandVersion, byte(c.Kind))
	b = binary.LittleEndian.AppendUint64(b, c.ID)
	b = binary.LittleEndian.AppendUint64(b, c.Member)
	b = binary.LittleEndian.AppendUint64(b, uint64(c.Time))
	b = binary.LittleEndian.AppendUint64(b, c.AuthRevision)
	b = binary.LittleEndian.AppendUint16(b, uint16(len(c.User)))
	b = append(b, c.User...)
	return append(b, c.Body...)
}

// size returns the length of the encoded command.
func (c *Command) size() int { return commandFixed + len(c.User) + len(c.Body) }

// KindOf returns the kind of a command that starts at encoded[0].
func KindOf(encoded []byte) Kind { return Kind(encoded[1]) }

// StampTime sets the time of a command that starts at encoded[0].
func StampTime(encoded []byte, t int64) {
	binary.LittleEndian.PutUint64(encoded[timeOffset:], uint64(t))
}

// Encoded is a command in a log entry, with only its fixed fields decoded.
type Encoded struct {
	Kind       Kind
	ID, Member uint64
	Time       int64
	Offset     int    // the command's byte offset in the entry, for use with StampTime
	Bytes      []byte // the whole command, for Apply; aliases the entry
}

// Decode returns the fully decoded command. Its Body aliases the entry.
func (e *Encoded) Decode() Command {
	b := e.Bytes
	user := commandFixed + int(binary.LittleEndian.Uint16(b[userOffset:]))
	return Command{
		Kind: e.Kind, ID: e.ID, Member: e.Member, Time: e.Time,
		User:         string(b[commandFixed:user]),
		AuthRevision: binary.LittleEndian.Uint64(b[timeOffset+8:]),
		Body:         b[user:],
	}
}

// User returns the name of the command's user. It aliases the entry.
func (e *Encoded) User() []byte { return e.Bytes[commandFixed : len(e.Bytes)-len(e.body())] }

// body returns the request message inside the command.
func (e *Encoded) body() []byte {
	return e.Bytes[commandFixed+int(binary.LittleEndian.Uint16(e.Bytes[userOffset:])):]
}

// ParseCommand decodes the fixed fields of an encoded command.
func ParseCommand(b []byte) (Encoded, error) {
	if len(b) == 0 {
		return Encoded{}, fmt.Errorf("%w: empty command", ErrBadEntry)
	}
	if b[0] != commandVersion {
		return Encoded{}, fmt.Errorf("%w: command format %d", ErrUnknownCommand, b[0])
	}
	if len(b) < commandFixed || len(b) < commandFixed+int(binary.LittleEndian.Uint16(b[userOffset:])) {
		return Encoded{}, fmt.Errorf("%w: command of %d bytes is truncated", ErrBadEntry, len(b))
	}
	return Encoded{
		Kind:   Kind(b[1]),
		ID:     binary.LittleEndian.Uint64(b[2:]),
		Member: binary.LittleEndian.Uint64(b[10:]),
		Time:   int64(binary.LittleEndian.Uint64(b[timeOffset:])),
		Bytes:  b,
	}, nil
}

// The data of a log entry is a version byte followed by commands. Each command is prefixed with its
// length as an unsigned varint. Raft also creates entries of its own, which have no data.

// AppendEntryHeader appends the header of a new log entry to b.
func AppendEntryHeader(b []byte) []byte { return append(b, entryVersion) }

// AppendCommand appends c to an entry and returns the command's offset, for StampTime.
func AppendCommand(b []byte, c *Command) (entry []byte, offset int) {
	b = binary.AppendUvarint(b, uint64(c.size()))
	offset = len(b)
	return c.AppendTo(b), offset
}

// Commands yields the commands of an entry in order. It stops after an error.
func Commands(entry []byte) iter.Seq2[Encoded, error] {
	return func(yield func(Encoded, error) bool) {
		if len(entry) == 0 {
			return
		}
		if entry[0] != entryVersion {
			yield(Encoded{}, fmt.Errorf("%w: entry format %d", ErrUnknownCommand, entry[0]))
			return
		}
		for at := 1; at < len(entry); {
			size, n := binary.Uvarint(entry[at:])
			if n <= 0 || size > uint64(len(entry)-at-n) {
				yield(Encoded{}, fmt.Errorf("%w: bad command length at byte %d of %d", ErrBadEntry, at, len(entry)))
				return
			}
			at += n
			c, err := ParseCommand(entry[at : at+int(size) : at+int(size)])
			c.Offset = at
			if !yield(c, err) || err != nil {
				return
			}
			at += int(size)
		}
	}
}

// FirstID returns the member ID and proposal ID of an entry's first command. A proposer uses them
// to recognize its own entries. ok is false if the entry has no valid first command.
func FirstID(entry []byte) (member, id uint64, ok bool) {
	for c, err := range Commands(entry) {
		return c.Member, c.ID, err == nil
	}
	return 0, 0, false
}
