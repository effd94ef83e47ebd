package keyspace

import (
	"encoding/hex"
	"strconv"
	"strings"
)

// MaxParked is a limit on the combined size of a parked waiter's key and value. A waiter is parked
// while its key is temporarily attached to a short-lived lease. A key within the limit may be moved
// back to its owner's lease even if the store is full.
const MaxParked = 64 << 10

// TimerNonce ends the key of a waiter that only keeps a lock taken until its lease expires.
const TimerNonce = "-0000000000000000"

// OverrunNonce is appended to the key of a lock's holder, to name a marker on the same lease. The
// marker says that the holder is a job of "ctl lock --min-hold" that has outlasted that time. To
// clients, it is a waiter that leaves with the holder's lease.
const OverrunNonce = "-ffffffffffffffff"

// WaiterLease returns the lease ID contained in the name of a waiter's key, which has the form
// NAME/LEASE or NAME/LEASE-NONCE. It returns zero for other keys. A key that is attached to a
// different lease may be moved back to this lease even while the store is full.
func WaiterLease(key string) int64 {
	slash := strings.LastIndexByte(key, '/')
	name, _, _ := strings.Cut(key[slash+1:], "-")
	lease, err := strconv.ParseUint(name, 16, 63)
	if slash < 0 || err != nil {
		return 0
	}
	return int64(lease)
}

// Size limits for the components of a mark's key. A key that exceeds a limit is not treated as a
// mark.
const (
	// MaxMarked is the maximum length of the key that a [Mark] refers to.
	MaxMarked       = 4096
	maxMarkName     = 1024
	maxMarkRevision = 19
)

// A Mark holds the components of a key named WaiterMarks + CREATE-REVISION/KEY/NAME. Such a key
// records that a member is waiting on KEY on behalf of a caller. When the mark is removed, members
// may delete KEY. Writing a mark therefore requires permission to write KEY, regardless of the
// user's permissions under WaiterMarks. A mark counts against the prefix quota of KEY.
type Mark struct {
	Key      string
	Revision int64 // create revision of Key
	Name     string
}

// ParseMark parses a key under WaiterMarks into a Mark. It returns false if the key is malformed.
func ParseMark(mark string) (m Mark, ok bool) {
	rest, ok := strings.CutPrefix(mark, WaiterMarks)
	if !ok {
		return Mark{}, false
	}
	number, rest, _ := strings.Cut(rest, "/")
	rev, err := strconv.ParseInt(number, 10, 64)
	slash := strings.LastIndexByte(rest, '/')
	if err != nil || len(number) > maxMarkRevision || slash < 1 || slash > MaxMarked || len(rest)-slash > maxMarkName {
		return Mark{}, false
	}
	return Mark{Key: rest[:slash], Revision: rev, Name: rest[slash+1:]}, true
}

// MarkSignature returns the suffix of a mark's name that identifies the user who wrote it.
//
// Earlier releases let any user write any mark, so their marks cannot be trusted. The suffix
// includes the history ID, which those releases did not have. A mark that was written under them
// therefore cannot have a valid suffix.
func MarkSignature(history, user string) string {
	return "." + hex.EncodeToString([]byte(history+" "+user))
}

// Signer returns the history ID and the user from the mark's [MarkSignature]. Both are empty if the
// signature is malformed. The result signed reports whether the mark has a signature at all.
func (m Mark) Signer() (history, user string, signed bool) {
	_, encoded, signed := strings.Cut(m.Name, ".")
	if text, err := hex.DecodeString(encoded); err == nil {
		history, user, _ = strings.Cut(string(text), " ")
	}
	return history, user, signed
}
