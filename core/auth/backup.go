package auth

import (
	"errors"
	"slices"

	"github.com/musterhq/muster/internal/enroll"
)

// BackupRole is the name of the role that may copy the whole state and the log. It is an ordinary
// role, which an administrator creates.
const BackupRole = "muster-backup"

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
