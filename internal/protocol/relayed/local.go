package relayed

import (
	"context"
	"crypto/rand"
	"net/url"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/identity/enroll"
)

// LocalKey is the metadata key or HTTP header in which an agent names its LocalToken.
const LocalKey = "muster-local"

const localPrefix = "local."

// A LocalToken is the token that an agent sends for the programs that get its host's local roles.
//
// Agents forward the tokens of their callers, so no fixed token could prove that a caller is local.
// Each agent therefore chooses a secret one, and names it under LocalKey, which no release forwards.
// Members of releases without local roles reject it like any unknown token.
type LocalToken string

// NewLocalToken returns a random token.
func NewLocalToken() LocalToken { return LocalToken(localPrefix + rand.Text()) }

// These follow a LocalToken in the token of a Unix user. The escaped name comes next.
const (
	ownMark    = ".u."
	sharedMark = ".s."
)

// For returns the token for the programs of l. The user is part of the secret, and no header of its
// own, because agents share feeds, renewals and verdicts among the callers that have one token.
// Members of releases without Unix users reject it.
func (t LocalToken) For(l enroll.Local) string {
	switch {
	case l.UnixUser == "":
		return string(t)
	case l.Shared:
		return string(t) + sharedMark + url.QueryEscape(l.UnixUser)
	}
	return string(t) + ownMark + url.QueryEscape(l.UnixUser)
}

// Parse is the inverse of For, but leaves the node empty. It returns false for any other token.
func (t LocalToken) Parse(token string) (l enroll.Local, ok bool) {
	rest, ok := strings.CutPrefix(token, string(t))
	if !ok || !strings.HasPrefix(string(t), localPrefix) {
		return l, false
	}
	if rest == "" {
		return l, true
	}

	name, own := strings.CutPrefix(rest, ownMark)
	if !own {
		name, l.Shared = strings.CutPrefix(rest, sharedMark)
	}
	l.UnixUser, _ = url.QueryUnescape(name) // empty on failure
	return l, (own || l.Shared) && enroll.IsUnixName(l.UnixUser)
}

// RacedWithChange reports whether a call that a certificate vouches for, because it has no token or a
// LocalToken, was refused only because permissions changed while it ran. It can then be repeated.
func RacedWithChange(token string, err error) bool {
	return (token == "" || strings.HasPrefix(token, localPrefix)) && status.Convert(err).Message() == rpctypes.ErrorDesc(rpctypes.ErrGRPCAuthOldRevision)
}

// DialOption returns an option that names t in every call on a connection.
func (t LocalToken) DialOption() grpc.DialOption {
	return grpc.WithPerRPCCredentials(fixedMetadata{LocalKey: string(t)})
}

type fixedMetadata map[string]string

func (m fixedMetadata) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return m, nil
}

func (fixedMetadata) RequireTransportSecurity() bool { return true }
