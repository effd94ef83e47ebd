// Package waitkey defines the key format of lock waiters, which members, recipes and commands
// share.
//
// Members apply [Owner], [MaxParked], [Marked] and [Mark.Signer] to the replicated log from feature
// level 3 on. Changing them changes the result of old log entries, and needs a new feature level.
package waitkey

import (
	"context"
	"encoding/hex"
	"strconv"
	"strings"
)

// MaxParked is the largest key and value, together, that a full store moves back to its owner.
const MaxParked = 64 << 10

// Owner returns the lease in the name of a waiter's key, NAME/LEASE or NAME/LEASE-NONCE, or zero.
// A key that waits on another lease may move to this one even while the store is full.
func Owner(key string) int64 {
	slash := strings.LastIndexByte(key, '/')
	name, _, _ := strings.Cut(key[slash+1:], "-")
	lease, err := strconv.ParseUint(name, 16, 63)
	if slash < 0 || err != nil {
		return 0
	}
	return int64(lease)
}

// MarksPrefix begins the marks, which are named PREFIX/CREATE-REVISION/KEY/NAME. A mark shows that
// a member waits on KEY for a caller, and its removal lets members delete KEY. Writing a mark
// therefore takes permission to write KEY, whatever the user may do under the prefix, and a
// mark counts against the prefix quota of KEY.
//
// It has no leading slash, so that grants on / or /muster/ do not show the names of locks.
const MarksPrefix = "_muster/waiting/v1/"

// Bounds of the parts of a mark. A key that exceeds one is an ordinary key.
const (
	// MaxMarked is the length of the longest key that can have a mark.
	MaxMarked       = 4096
	maxMarkName     = 1024
	maxMarkRevision = 19
)

// Mark is the parsed key of a mark.
type Mark struct {
	Key      string
	Revision int64 // at which Key was created
	Name     string
}

// Marked parses the key of a mark.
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

// Signature returns the suffix of the name of a user's mark. It includes the history ID, which was
// not yet known when earlier releases let other users write such a mark.
func Signature(history, user string) string {
	return "." + hex.EncodeToString([]byte(history+" "+user))
}

// Signer returns the parts of the mark's [Signature], which are empty if it is malformed.
func (m Mark) Signer() (history, user string, signed bool) {
	_, encoded, signed := strings.Cut(m.Name, ".")
	if text, err := hex.DecodeString(encoded); err == nil {
		history, user, _ = strings.Cut(string(text), " ")
	}
	return history, user, signed
}

type privateKey struct{}

// WithPrivateSession returns a context for a call whose session has no other use and is closed when
// the call fails or its key is given up. No other call can then share the key NAME/LEASE.
func WithPrivateSession(ctx context.Context) context.Context {
	return context.WithValue(ctx, privateKey{}, true)
}

// HasPrivateSession reports whether ctx comes from [WithPrivateSession].
func HasPrivateSession(ctx context.Context) bool { return ctx.Value(privateKey{}) != nil }
