package auth

import (
	"slices"

	"github.com/musterhq/muster/internal/identity/enroll"
)

// A request carries the revision at which its caller was authenticated, and is refused if the revision
// has risen since. A State remembers why it rose, so that a member can tell whether authenticating the
// caller again would give the same result. None of this is replicated or stored.

// maxCredentialChanges bounds the changes that a State remembers. A request that is overtaken by more
// is refused.
const maxCredentialChanges = 1024

// A credentialChange is a revision that added or deleted a user, or changed a password or a key.
type credentialChange struct {
	users []string
	// since is the oldest revision from which only rights had changed before.
	since uint64
}

// nextFor is like next, for a change to the credentials of only the given users.
func (s *State) nextFor(users ...string) *State {
	n := s.next()
	kept := s.credentialChanges[max(0, len(s.credentialChanges)+1-maxCredentialChanges):]
	n.credentialChanges = append(slices.Clip(kept), credentialChange{users, s.Revision - s.rightsChanges})
	return n
}

// withSameCredentials marks next, the result of a change to s, as differing only in rights. It returns its
// arguments.
func (s *State) withSameCredentials(next *State, err error) (*State, error) {
	if err == nil && next != s {
		next.rightsChanges = s.rightsChanges + next.Revision - s.Revision
		next.credentialChanges = s.credentialChanges
	}
	return next, err
}

// Advance returns the newest revision for which an authentication at the given revision still holds. That
// is s.Revision if only rights have changed since, and no user, password or key. The result can differ
// between members, so it must not be used in applying a command.
func (s *State) Advance(revision uint64) uint64 {
	if revision < s.Revision && s.Revision-revision <= s.rightsChanges {
		return s.Revision
	}
	return revision
}

// AdvanceFor is like Advance for an authentication of the given user, which also outlasts changes to
// the credentials of others.
func (s *State) AdvanceFor(user string, revision uint64) uint64 {
	if newer := s.Advance(revision); newer >= s.Revision {
		return newer
	}

	// A host's local user stands for its Unix users too, including those that have lost their grants.
	host := user
	if l, ok := enroll.ParseLocalUser(user); ok {
		host = enroll.LocalUser(l.Node)
	}
	for _, c := range slices.Backward(s.credentialChanges) {
		if slices.Contains(c.users, user) || slices.Contains(c.users, host) {
			break
		}
		if revision >= c.since {
			return s.Revision
		}
	}
	return revision
}
