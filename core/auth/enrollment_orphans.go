package auth

import (
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/internal/identity/enroll"
)

// EndsWithCreator reports whether a token must not outlast the access of the user who created it.
// That holds for the tokens that lead to all data, which are those for root, members and backups,
// and for those made for one client, which their creator can use as well as anyone. Other tokens
// lie in machine images and deployments, which must survive an administrator's departure.
func EndsWithCreator(g *enroll.Grant) bool {
	if g.Kind != enroll.Client {
		return g.Kind == enroll.Member
	}
	return g.Name != "" || g.Uses == 1 || slices.Contains(g.Roles, Root) || slices.Contains(g.Roles, BackupRole)
}

// OrphanedTokens returns the IDs of the tokens that must be revoked, because their creator was
// revoked, replaced or deleted. The user departed, unless it is empty, counts as such even if its
// name is in use again.
//
// The result includes expired tokens, so that it does not depend on a clock.
func (s *State) OrphanedTokens(departed string) (ids []string) {
	for _, g := range s.Grants() {
		if hasUses(g) && EndsWithCreator(g) && g.By != "" && (g.By == creatorName(departed) || !s.hasCreator(g)) {
			ids = append(ids, g.ID)
		}
	}
	return ids
}

func (s *State) hasCreator(g *enroll.Grant) bool {
	if id := s.Identity(g.By); id != nil && isSuccessor(id, g) {
		return false
	}
	isCreator := func(u *authpb.User) bool { return creatorName(string(u.Name)) == g.By }
	return s.User(g.By) != nil || slices.ContainsFunc(s.users, isCreator)
}

// isSuccessor reports whether id, which has the name of g's creator, has enrolled another key with a
// token since g was created. A member that rewrites an admin profile uses no token. The token that
// id enrolled with is exempt, because a client may create the one for its own replacement.
func isSuccessor(id *enroll.Identity, g *enroll.Grant) bool {
	if id.Token == "" || id.Token == g.ID || g.Serial > id.Fence {
		return false
	}
	// Without a former key, the token has only changed the client's roles, unless the record of a
	// revoked predecessor is old enough to have been dropped.
	return len(id.Former) > 0 || id.Enrolled-g.Created >= int64(keepRevoked)
}

// creatorName returns a user's name as a token records it. JSON can store only UTF-8 unchanged.
func creatorName(user string) string { return strings.ToValidUTF8(user, "?") }
