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

// MaxParked limits the combined size of a parked waiter's key and value. A key is parked when it is
// attached to a short-lived lease while it waits. Up to this size, the key may be attached to its
// owner's lease again even if the store is full.
const MaxParked = 64 << 10

// Owner returns the lease ID in a waiter's key, which has the form NAME/LEASE or NAME/LEASE-NONCE.
// It returns zero for other keys. If the key is attached to another lease, it may be reattached to
// the returned lease even while the store is full.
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
	// MaxMarked is the length of the longest key that can have a mark.
	MaxMarked       = 4096
	maxMarkName     = 1024
	maxMarkRevision = 19
)

// Mark is the parsed key of a mark.
type Mark struct {
	Key      string
	Revision int64 // create revision of Key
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

// Signature returns the suffix that identifies the user in a mark's name. Earlier releases let any
// user write any mark. The suffix includes the history ID, which did not exist in those releases,
// so a mark that was written under them cannot have a valid suffix.
func Signature(history, user string) string {
	return "." + hex.EncodeToString([]byte(history+" "+user))
}

// Signer returns the history ID and the user from the mark's [Signature]. Both are empty if the
// signature is malformed.
func (m Mark) Signer() (history, user string, signed bool) {
	_, encoded, signed := strings.Cut(m.Name, ".")
	if text, err := hex.DecodeString(encoded); err == nil {
		history, user, _ = strings.Cut(string(text), " ")
	}
	return history, user, signed
}

type privateKey struct{}

// WithPrivateSession returns a context that declares the call's session private: the session is
// used only for this call, and is closed when the call fails or its key is released. No other call
// can then share the key NAME/LEASE.
func WithPrivateSession(ctx context.Context) context.Context {
	return context.WithValue(ctx, privateKey{}, true)
}

// HasPrivateSession reports whether ctx comes from [WithPrivateSession].
func HasPrivateSession(ctx context.Context) bool { return ctx.Value(privateKey{}) != nil }
