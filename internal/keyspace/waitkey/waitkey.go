// Package waitkey defines the format of the keys that represent clients waiting for a lock.
// Members, recipes and commands all use this format.
//
// From feature level 3 on, members use [Owner], [MaxParked], [Marked] and [Mark.Signer] when they
// apply the replicated log. A change to any of these would change the result of old log entries, so
// it needs a new feature level.
package waitkey

import (
	"context"
	"encoding/hex"
	"errors"
	"strconv"
	"strings"
)

// ErrUnrelated means that a key under a recipe's prefix was not written by the recipe.
var ErrUnrelated = errors.New("blocked by an unrelated key")

// MaxParked is a limit on the combined size of a parked waiter's key and value. A waiter is parked
// while its key is temporarily attached to a short-lived lease. A key within the limit may be moved
// back to its owner's lease even if the store is full.
const MaxParked = 64 << 10

// TimerNonce ends the key of a waiter that only keeps a lock taken until its lease expires.
const TimerNonce = "-0000000000000000"

// Owner returns the lease ID contained in the name of a waiter's key, which has the form NAME/LEASE
// or NAME/LEASE-NONCE. It returns zero for other keys. A key that is attached to a different lease
// may be moved back to this lease even while the store is full.
func Owner(key string) int64 {
	slash := strings.LastIndexByte(key, '/')
	name, _, _ := strings.Cut(key[slash+1:], "-")
	lease, err := strconv.ParseUint(name, 16, 63)
	if slash < 0 || err != nil {
		return 0
	}
	return int64(lease)
}

// MarksPrefix is the prefix of all marks. A mark is a key, named PREFIX/CREATE-REVISION/KEY/NAME,
// that records that a member is waiting on KEY on behalf of a caller. When the mark is removed,
// members may delete KEY. Writing a mark therefore requires permission to write KEY, regardless of
// the user's permissions under MarksPrefix. A mark counts against the prefix quota of KEY.
//
// The prefix has no leading slash, so that grants on / or /muster/ do not reveal the names of
// locks.
const MarksPrefix = "_muster/waiting/v1/"

// Size limits for the components of a mark's key. A key that exceeds a limit is not treated as a
// mark.
const (
	// MaxMarked is the maximum length of the key that a [Mark] refers to.
	MaxMarked       = 4096
	maxMarkName     = 1024
	maxMarkRevision = 19
)

// A Mark holds the parsed components of a key under [MarksPrefix].
type Mark struct {
	Key      string
	Revision int64 // create revision of Key
	Name     string
}

// Marked parses a key under MarksPrefix into a Mark. It returns false if the key is malformed.
func Marked(mark string) (m Mark, ok bool) {
	rest, ok := strings.CutPrefix(mark, MarksPrefix)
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

// Signature returns the suffix that is added to a mark's name to identify the user who wrote it.
//
// Earlier releases let any user write any mark, so their marks cannot be trusted. The suffix
// includes the history ID, which those releases did not have. A mark that was written under them
// therefore cannot have a valid suffix.
func Signature(history, user string) string {
	return "." + hex.EncodeToString([]byte(history+" "+user))
}

// Signer returns the history ID and the user from the mark's [Signature]. Both are empty if the
// signature is malformed. The result signed reports whether the mark has a signature at all.
func (m Mark) Signer() (history, user string, signed bool) {
	_, encoded, signed := strings.Cut(m.Name, ".")
	if text, err := hex.DecodeString(encoded); err == nil {
		history, user, _ = strings.Cut(string(text), " ")
	}
	return history, user, signed
}

type privateKey struct{}

// WithPrivateSession returns a context that marks the call's session as private. The caller
// promises to use the session only for this call, and to close it when the call fails or the call's
// key is released. No other call can then share the waiter's key, NAME/LEASE.
func WithPrivateSession(ctx context.Context) context.Context {
	return context.WithValue(ctx, privateKey{}, true)
}

// HasPrivateSession reports whether ctx comes from [WithPrivateSession].
func HasPrivateSession(ctx context.Context) bool { return ctx.Value(privateKey{}) != nil }
