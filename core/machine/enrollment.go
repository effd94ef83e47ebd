package machine

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/musterhq/muster/core/auth"
)

// EnrollmentSince is the feature level that introduced the Enrollment command.
const EnrollmentSince Level = 3

// applyEnrollment changes the enrollment tables. No alarm blocks it: the tables count against no
// quota, and a full or disputed cluster must still be able to revoke an identity.
func (m *Machine) applyEnrollment(c *Encoded, want bool) ([]byte, error) {
	next, err := m.auth.ApplyChange(c.body(), string(c.User()), c.Time, m.kv.Rev())
	if errors.Is(err, auth.ErrUnknownFormat) {
		return nil, fmt.Errorf("%w: %w", ErrUnknownCommand, err)
	}
	if err != nil {
		return nil, err
	}
	if next != m.auth {
		m.auth = next
		m.hash.fold(effectEnroll, next.Revision, next.Sum())
	}
	return emptyReply(want), nil
}

// enrollmentPairs returns the enrollment tables as pairs of the bucket "muster".
func (v *View) enrollmentPairs() (p pairs) {
	for _, r := range v.Auth.EnrollmentRecords() {
		p = append(p, pair{musterEnrollment + r.Name, r.Value})
	}
	return p
}

func (r *authLoader) readEnrollment(name, value []byte) {
	r.enrollment = append(r.enrollment, auth.Record{Name: string(name), Value: bytes.Clone(value)})
}

// state returns the auth state that r has collected.
func (r *authLoader) state() (*auth.State, error) {
	s, err := auth.Restore(r.enabled, r.revision, r.users, r.roles).RestoreEnrollment(r.enrollment)
	switch {
	case errors.Is(err, auth.ErrUnknownFormat):
		return nil, fmt.Errorf("%w: %w", ErrNewerCheckpoint, err)
	case err != nil:
		return nil, fmt.Errorf("%w: %w", ErrBadCheckpoint, err)
	}
	return s, nil
}
