package sdk

import (
	"fmt"
	"strconv"
	"strings"
)

// A Token is a fencing token: of two holders of a lock or leadership, the later one has the greater
// token. Send it with every request to the protected resource. The resource should reject a token
// that is less than one it has already seen. [Fence] implements that check.
//
// Revision is the create revision of the holder's key. Revisions increase over the life of a store.
// They also keep increasing after a restore that raises the store's revision, as Muster's restore
// does. After any other kind of restore, the operator must raise Epoch.
type Token struct{ Epoch, Revision int64 }

// Less reports whether t is older than u, comparing the epoch and then the revision.
func (t Token) Less(u Token) bool {
	return t.Epoch < u.Epoch || t.Epoch == u.Epoch && t.Revision < u.Revision
}

// String formats t as EPOCH.REVISION.
func (t Token) String() string { return fmt.Sprintf("%d.%d", t.Epoch, t.Revision) }

// ParseToken parses the result of [Token.String]. Its error matches [ErrInvalid].
func ParseToken(s string) (Token, error) {
	epoch, revision, ok := strings.Cut(s, ".")
	e, err := strconv.ParseUint(epoch, 10, 63)
	if err == nil && ok {
		var r uint64
		if r, err = strconv.ParseUint(revision, 10, 63); err == nil {
			return Token{Epoch: int64(e), Revision: int64(r)}, nil
		}
	}
	return Token{}, fmt.Errorf("%w: %q is not a valid fencing token; use the form %v", ErrInvalid, s, Token{Revision: 17})
}
