package machine

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
)

// EnrollmentSince is the feature level that introduced the Enrollment command.
const EnrollmentSince Level = 3

// HostGroupsSince is the feature level that introduced host groups, ephemeral hosts and stable
// addresses.
const HostGroupsSince Level = 4

// RightsSince is the feature level from which an identity's roles can change, roles and host groups can be
// replaced, and a restore suspends shared tokens.
const RightsSince Level = 5

// UnixUsersSince is the feature level from which a host group can grant rights to Unix users.
const UnixUsersSince Level = 7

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
	// The leader may have found the host without a lease just before it was granted one.
	if change, _ := auth.DecodeChange(c.body()); change.Free == nil || !m.holdsLease(m.auth.Identity(change.Free.User)) {
		m.setEnrollment(next)
	}
	return emptyReply(want), nil
}

func (m *Machine) setEnrollment(next *auth.State) {
	if next != m.auth {
		m.auth = next
		m.hash.fold(effectEnroll, next.Revision, next.Sum())
	}
}

// HoldsLease reports whether a host holds a lease that shows it to be running. The lease of its
// maintenance does not, because it is meant to outlast the agent.
func (v *View) HoldsLease(id *enroll.Identity) bool { return holdsLease(v.Leases, v.KV, id) }

func (m *Machine) holdsLease(id *enroll.Identity) bool {
	return id != nil && holdsLease(m.leases, machineReader{m}, id)
}

func holdsLease(leases leaseTable, keys keyReader, id *enroll.Identity) bool {
	var maintenance int64
	if r, ok := keys.Get([]byte(keyspace.NodeOverrides + id.Name)); ok {
		maintenance = r.Lease()
	}
	first, last := keyspace.HostLeases(id.Number)
	return leases.Any(first, last, maintenance)
}

// followHostLease is called after the command c has granted or revoked a lease. An ephemeral host
// that revokes its last lease has left, and one that is granted a lease has returned.
func (m *Machine) followHostLease(c *Encoded, lease int64) {
	number, ok := keyspace.LeaseOwner(lease)
	if !ok {
		return
	}
	user := string(c.User())
	switch id := m.auth.Identity(user); {
	case id == nil || id.Number != number:
	case m.holdsLease(id):
		m.setEnrollment(m.auth.WithFreed(user, 0))
	default:
		m.setEnrollment(m.auth.WithFreed(user, max(c.Time, 1)))
	}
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
