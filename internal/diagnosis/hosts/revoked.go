package hosts

import (
	"time"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

// revokedAt returns when a host's identity was revoked, or the zero time. A revocation does not
// count if the host has come up since, as it can with other credentials.
func (s Source) revokedAt(h *Host) time.Time {
	if s.Identity == nil || h.Record == nil || h.State == hostrecord.Left {
		return time.Time{}
	}
	id := s.Identity(enroll.User(enroll.Agent, h.Name))
	if id == nil || id.Revoked == 0 || h.Record.Joined.After(time.Unix(0, id.Revoked)) {
		return time.Time{}
	}
	return hostrecord.Time(time.Unix(0, id.Revoked))
}
