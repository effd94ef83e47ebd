package auth

import (
	"errors"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/identity/enroll"
)

// BackupRole is the name of the role that may copy the whole state and the log. It is an ordinary
// role, which an administrator creates. Permission to read all keys is not enough, because a backup
// contains password hashes.
const BackupRole = "muster-backup"

// BackupNamePrefix begins the default name of an enrolled backup runner.
const BackupNamePrefix = "backup."

// enrollAgain returns the remedy for an identity that is no longer admitted. id is nil if the
// cluster has no record of it, in which case only the name can show that it is a backup runner.
func enrollAgain(kind enroll.Kind, name string, id *enroll.Identity) string {
	isRunner := strings.HasPrefix(name, BackupNamePrefix)
	if id != nil {
		isRunner = slices.Equal(id.Roles, []string{BackupRole})
	}
	if kind == enroll.Client && isRunner {
		kind = "backup"
	}
	if id == nil {
		return enroll.AskForRights(kind, name)
	}
	return enroll.AdviseToken(kind, name)
}

// CheckBackup returns an error unless the user may take backups. Besides root, a user may do so who
// has BackupRole and may read every key. The second condition keeps an older role that happens to
// have that name from revealing more keys. Among identities, the role counts only for clients.
func (s *State) CheckBackup(user string) error {
	if err := s.CheckAdmin(user); !errors.Is(err, ErrPermissionDenied) {
		return err
	}
	u := s.User(user)
	if id := s.liveIdentity(u); id != nil && id.Kind != enroll.Client || !slices.Contains(u.Roles, BackupRole) {
		return ErrPermissionDenied
	}
	a, err := s.Access(user, s.Revision)
	if err != nil {
		return err
	}
	return a.Read([]byte{0}, []byte{0})
}
